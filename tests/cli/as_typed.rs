//! Settings and files as people write them give the same result as the clean form, or a message with the cause.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    path::Path,
    sync::mpsc,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use tempfile::NamedTempFile;

use super::{
    Dev, PATIENCE, get,
    names::{check, effective},
    program, run, text,
};

fn file(content: impl AsRef<[u8]>) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    file
}

fn path(file: &NamedTempFile) -> &str {
    file.path().to_str().unwrap()
}

/// Returns `content` as Notepad and PowerShell save it.
fn from_windows(content: &str) -> [NamedTempFile; 2] {
    let content = format!("\u{feff}{content}\n").replace('\n', "\r\n");
    [file(&content), file(content.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())]
}

#[test]
fn flags_variables_and_the_file_accept_the_same_forms() {
    let cases = [
        ("seed", "a:1, b:1 c:1,", "['a:1', 'b:1', 'c:1']"),
        ("allow", "a/*, b c", "['a/*', 'b c']"),
        ("git-fetch-by-id", "1", "true"),
        ("private-origins", "FALSE", "false"),
        ("trim-delay", "0", "'0s'"),
        ("repair-delay", " 2 Minutes", "'120s'"),
        ("git-cache-bytes", "10GB", "10000000000"),
        ("block-bytes", "1.5 GiB", "1610612736"),
        ("repair-bytes-per-second", "50MB/s", "50000000"),
        ("disk-high", "90.1%", "0.901"),
        ("refresh", "5m, a/ = 1h", "{ '' = { interval = '5m' }, 'a/' = { interval = '1h' } }"),
        ("prefix-replicas", "a/=1, b/ = 3", "{ 'a/' = 1, 'b/' = 3 }"),
        ("http", ":8401", "'0.0.0.0:8401'"),
        ("advertise", "localhost:8402", "'127.0.0.1:8402'"),
        ("git-stale", "Refuse", "'refuse'"),
        ("profile", "WAN", "'wan'"),
    ];
    let expected = effective(&[], &[], &cases.map(|(name, _, clean)| format!("{name} = {clean}\n")).concat());
    let flags = cases.map(|(name, typed, _)| format!("--{name}={typed}"));
    assert_eq!(effective(&flags.each_ref().map(String::as_str), &[], ""), expected);
    let variables = cases.map(|(name, typed, _)| (format!("DATAD_{}", name.to_uppercase().replace('-', "_")), typed));
    assert_eq!(effective(&[], &variables.each_ref().map(|(name, typed)| (name.as_str(), *typed)), ""), expected);
    assert_eq!(effective(&[], &[], &cases.map(|(name, typed, _)| format!("{name} = '{typed}'\n")).concat()), expected);
    assert_eq!(
        effective(&[], &[], "refresh = { '' = '5m', 'a/' = { interval = '1H' } }")["refresh"],
        expected["refresh"]
    );
    assert_eq!(effective(&["--allow="], &[], "")["allow"], vec![""].into(), "an empty list would allow every key");
}

#[test]
fn an_ambiguous_setting_is_reported_with_its_line_and_cause() {
    for (setting, cause) in [
        ("repair_delay = '5M'", "ambiguous"),
        ("refresh = { a = { interval = '5M' } }", "ambiguous"),
        ("git_max_age = '5M'", "ambiguous"),
        ("repair_delay = 300", "write 300s"),
        ("cache_size = '1,5GB'", "expected a size"),
        ("seeds = 'http://a:8400'", "HOST:PORT"),
        ("replicas\u{a0}= 3", "non-breaking space"),
        ("repair_delay = 5m", "quote"),
        ("replicsa = 3", "did you mean `replicas`?"),
        ("[node]\nreplicas = 3", "no sections"),
        ("replicas = 0\nupdaters = 0", "1 to 8"),
    ] {
        let config = file(format!("name = 'a'\n{setting}"));
        let message = text(&run(&["check", "--config", path(&config)]).stderr);
        assert!(message.contains(&format!("{}:2: ", path(&config))) && message.contains(cause), "{setting}: {message}");
    }
}

#[test]
fn an_unknown_variable_is_named_without_its_value() {
    let variables = [
        ("DATAD_REPLICA", "canary"),
        ("DATAD_AT", ":1"),
        ("DATAD_GOSSIP_SERVICE_HOST", "a"),
        ("DATAD_GOSSIP_PORT", "b"),
    ];
    let output = check(&[], &variables, "");
    assert!(output.status.success());
    assert_eq!(
        text(&output.stderr),
        "warning: ignoring the unknown variable DATAD_REPLICA; did you mean DATAD_REPLICAS?\n"
    );
}

#[test]
fn a_rule_grants_what_was_meant() {
    let (git, files) = (&["--git=https://{key}.git"][..], &["--files=/f"][..]);
    let mixed = &["--git=https://{key}.git", "--mirror=pypi=http://127.0.0.1:1"][..];
    for (origin, rule, key, verdict) in [
        (files, "alice read docs/*, x/*", "docs/a", "yes"),
        (files, "'alice'\tREAD\t\"my docs/*\" # ours", "my docs/a", "yes"),
        (files, "bob , alice  update, read  docs/*", "docs/a", "yes"),
        (files, "@t = alice, bob\n@t read docs/*", "docs/a", "yes"),
        (files, "alice read \"a,b\" 'update' it's", "a,b", "yes"),
        (files, "alice read a.git", "a", "no"),
        (git, "alice read Git.Example/org/repo.git", "git.example/org/repo", "yes"),
        (git, "alice read git.example/Org/*", "git.example/org/repo", "no"),
        (mixed, "alice read pypi/Typing_Extensions", "pypi/typing-extensions", "yes"),
        (mixed, "alice read *.git", "pypi/secret", "no"),
    ] {
        let output = run(&[&["check", "--rules", path(&file(rule)), "--as", "alice", key], origin].concat());
        assert!(
            output.status.success() && text(&output.stdout).contains(&format!("read     {verdict}")),
            "{rule}: {output:?}"
        );
    }
}

#[test]
fn a_doubtful_rule_loads_but_fails_the_check() {
    for rule in [
        "alice read update x/*",
        "alice,bob read x/*",
        "bob read x/*,y/*",
        "@a = @b",
        "bob read \"x/\"",
        "bob read \"x",
    ] {
        let rules = file(format!("alice read a\n{rule}"));
        assert!(text(&run(&["check", "--rules", path(&rules), "--as", "alice", "a"]).stdout).contains("read     yes"));
        let output = check(&["--auth=tokens", "--rules", path(&rules)], &[], "");
        assert_eq!(output.status.code(), Some(2), "{rule}");
        assert!(text(&output.stderr).contains(&format!("{}:2:", path(&rules))), "{output:?}");
    }
}

#[test]
fn files_from_windows_are_read() {
    let tls = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
    let files = [
        ("--config", "name = 'a'\ndata = '/d'\nfiles = '/f'\nlisten = '127.0.0.1:1'\nauth = 'tokens'".to_owned()),
        ("--cluster-key-file", format!("# current\n{}", "0".repeat(64))),
        ("--rules", "alice read *".to_owned()),
        ("--tokens", format!("alice {}", "0".repeat(64))),
        ("--origin-ca", tls.cert.pem()),
        ("--http-tls-cert", tls.cert.pem()),
        ("--http-tls-key", tls.signing_key.serialize_pem()),
    ]
    .map(|(flag, content)| (flag, from_windows(&content)));
    let [origin, data] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let dev = Dev::start_with(1, origin.path(), &[("DATAD_DATA", data.path())]);
    let token = from_windows(&format!("# admin\n{}", fs::read_to_string(data.path().join("admin.token")).unwrap()));
    let pins = from_windows(r#"{"pins": [{"key": "a/*", "replicas": 1}]}"#);
    for encoding in 0..2 {
        let flags = files.iter().flat_map(|(flag, saved)| [*flag, path(&saved[encoding])]);
        let output = program(&["check"]).args(flags).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let at = ["--at", dev.url().trim_start_matches("http://"), "--admin-token-file", path(&token[encoding])];
        for command in [["import", path(&pins[encoding])], ["unpin", "a/*"]] {
            let output = program(&command).args(at).output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
    }
}

/// Returns the `USER:PASSWORD` that a node with these credentials sends to its origin.
fn login_sent_with(credentials: &str) -> Option<String> {
    let (origin, (sender, logins)) = (TcpListener::bind("127.0.0.1:0").unwrap(), mpsc::channel());
    let (url, credentials) = (format!("http://{}", origin.local_addr().unwrap()), file(credentials));
    std::thread::spawn(move || {
        for mut stream in origin.incoming().map_while(Result::ok) {
            let head = BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let login =
                head.filter_map(|line| BASE64_STANDARD.decode(line.strip_prefix("authorization: Basic ")?).ok());
            let _ = sender.send(login.last().as_deref().map(text));
            let _ = stream.write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        }
    });
    let dev = Dev::start_with(1, Path::new(&url), &[("DATAD_ORIGIN_CREDENTIALS", credentials.path())]);
    get(dev.url(), "/file");
    logins.recv_timeout(PATIENCE).unwrap()
}

#[test]
fn credentials_reach_the_origin_as_they_were_meant() {
    for (credentials, login) in [
        ("\u{feff}127.0.0.1   reader\t secret \r\n", "reader:secret"),
        (r#"127.0.0.1 reader , "a\b"  c # ci"#, r#"reader:, "a\b"  c # ci"#),
        ("127.0.0.1  token", ":token"),
        ("\u{feff}machine 127.0.0.1 login me password \"a \\\"b\" # ci\ndefault login x password y", "me:a \"b"),
        ("macdef init\ncd /pub\n\nMachine 127.0.0.1\n login\n me\n password #a\\b',", "me:#a\\b',"),
        ("machine other login a password b\ndefault login me password any", "me:any"),
    ] {
        assert_eq!(login_sent_with(credentials).as_deref(), Some(login), "{credentials}");
    }
}

#[test]
fn doubtful_credentials_get_a_warning_without_the_secret() {
    for (credentials, warning) in [
        ("\nhost me canary # ci", "line 2: the text after `#`"),
        ("host me \"canary\"", "line 1: the quotes"),
        ("host bearer canary", "line 1: `bearer`"),
        // Clients choose the host of this template.
        ("default login me password canary", "`default` is unused"),
    ] {
        let credentials = file(credentials);
        let output = check(&["--git=https://{key}.git", "--origin-credentials", path(&credentials)], &[], "");
        let log = text(&output.stderr);
        assert!(output.status.success() && !log.contains("canary"), "{log}");
        assert!(log.contains(&format!("{}: {warning}", path(&credentials))), "{log}");
    }
}
