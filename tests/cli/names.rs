//! A setting has one name, as a flag, as a variable and in the config file. A removed name is an error that gives the new one.

use std::{fs, process::Output};

use super::{program, text};

/// The name, the removed one, a value for flags, and the same value in TOML.
const RENAMED: [(&str, &str, &str, &str); 11] = [
    ("allow", "git-allow", "a/*", "['a/*']"),
    ("auth-cache-ttl", "auth-kept", "7s", "'7s'"),
    ("auth-stale-ttl", "auth-offline", "7s", "'7s'"),
    ("cache-rule", "cache-rules", "* immutable", "['* immutable']"),
    ("dead-member-ttl", "dead-kept", "7s", "'7s'"),
    ("fetch-stall-timeout", "stalled-fetch-patience", "7s", "'7s'"),
    ("host-name", "host-names", "a.example", "['a.example']"),
    ("mirror", "mirrors", "npm=http://127.0.0.1:1", "['npm=http://127.0.0.1:1']"),
    ("origin-limits", "upstreams", "a/=4", "{ 'a/' = { concurrency = 4 } }"),
    ("request-timeout", "request-patience", "7s", "'7s'"),
    ("seed", "seeds", "127.0.0.1:2", "['127.0.0.1:2']"),
];

fn variable(flag: &str) -> String {
    format!("DATAD_{}", flag.to_uppercase().replace('-', "_"))
}

pub(super) fn check(flags: &[&str], variables: &[(&str, &str)], file: &str) -> Output {
    let config = tempfile::NamedTempFile::new().unwrap();
    let key = "0".repeat(64);
    let required = format!("name = 'n1'\ndata = '/d'\nfiles = '/f'\nseeds = ['127.0.0.1:1']\ncluster_key = '{key}'");
    let mut settings: toml::Table = required.parse().unwrap();
    settings.extend(file.parse::<toml::Table>().unwrap());
    if settings.contains_key("seed") {
        settings.remove("seeds");
    }
    fs::write(&config, settings.to_string()).unwrap();
    program(&["check"]).args(flags).env("DATAD_CONFIG", config.path()).envs(variables.iter().copied()).output().unwrap()
}

pub(super) fn effective(flags: &[&str], variables: &[(&str, &str)], file: &str) -> toml::Table {
    let output = check(flags, variables, file);
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stdout).parse().unwrap()
}

#[test]
fn a_removed_name_is_an_error_that_gives_the_new_one() {
    let refused = |output: Output, name: String| {
        let error = text(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains(&format!("renamed to {name}")), "{error}");
    };
    for (name, removed, value, in_toml) in RENAMED {
        refused(check(&[&format!("--{removed}={value}")], &[], ""), format!("--{name}"));
        refused(check(&[], &[(&variable(removed), value), (&variable(name), value)], ""), variable(name));
        if !["seeds", "host-names"].contains(&removed) {
            let line = format!("{} = {in_toml}", removed.replace('-', "_"));
            refused(check(&[], &[], &line), format!("`{}`", name.replace('-', "_")));
        }
    }
}

#[test]
fn check_prints_a_setting_under_its_name() {
    for (name, _, value, in_toml) in RENAMED {
        let key = match name {
            "seed" | "host-name" => format!("{name}s"),
            _ => name.to_owned(),
        };
        let key = key.replace('-', "_");
        let auth = if name.starts_with("auth") { "auth = 'origin'\n" } else { "" };
        let expected = check(&[&format!("--{name}={value}")], &[], auth);
        assert_eq!(check(&[], &[(&variable(name), value)], auth), expected, "{name}");
        assert_eq!(check(&[], &[], &format!("{auth}{key} = {in_toml}")), expected, "{name}");
        let printed: toml::Table = text(&expected.stdout).parse().unwrap();
        assert!(printed.contains_key(&key) || !auth.is_empty(), "{name}: {}", text(&expected.stderr));
    }
}

#[test]
fn the_default_listen_address_has_the_family_of_the_advertised_one() {
    for (advertise, listen) in [("[::1]:8400", "[::]:8400"), ("[127.0.0.1]:8400", "0.0.0.0:8400")] {
        assert_eq!(effective(&["--advertise", advertise], &[], "")["listen"].as_str(), Some(listen));
    }
}

/// Each name must change the effective settings, or have its value rejected.
#[test]
fn no_released_variable_or_file_setting_is_ignored() {
    let list = include_str!("../fixtures/released/command-line.txt");
    let is_built = |name: &&str| {
        let name = name.to_lowercase();
        (cfg!(feature = "etcd") || !name.contains("etcd")) && (cfg!(feature = "otlp") || !name.contains("otlp"))
    };
    let released = |owner: &'static str| {
        list.lines().filter_map(move |line| line.strip_prefix(owner)).flat_map(str::split_whitespace).filter(is_built)
    };
    let baseline = check(&[], &[], "");
    assert!(baseline.status.success());
    for variable in released("serve:").filter(|name| name.starts_with("DATAD_")) {
        assert_ne!(check(&[], &[(variable, "7")], ""), baseline, "{variable}");
    }
    for setting in released("config:") {
        let output = check(&[], &[], &format!("{setting} = '7s'"));
        assert!(output != baseline && !text(&output.stderr).contains("unknown setting"), "{setting}");
    }
}
