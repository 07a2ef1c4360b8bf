//! `git clone` of a generated repository.
//!
//! CPU time is not compared: fcgiwrap does not wait for its children, so theirs is not accounted.

use std::{
    fmt::Write,
    fs,
    io::Write as _,
    net::SocketAddr,
    path::Path,
    process::{Child, Command, Stdio},
};

use crate::{
    Options,
    cluster::Cluster,
    process::{command, cpu_seconds},
    rivals::{fcgiwrap, nginx},
    turns::{Row, Side, compare, line},
};

const COMMITS: u32 = 600;
/// Files of the repository. Each commit changes a few of them.
const FILES: u32 = 400;
const CHANGES: u32 = 4;
const LINES: u32 = 60;
/// The highest concurrency.
const CLONES_MAX: usize = 16;

pub(crate) fn measure(options: &Options) {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    make_repository(&folder.join("origin/made.git"));
    let _cgi = fcgiwrap(folder, CLONES_MAX);
    let (_nginx, [origin]) = nginx(folder, "nginx", |[address]| backend(folder, address));
    let cluster = Cluster::start(folder, ["--git", &format!("http://{origin}/{{key}}.git")], options);
    let (holder, _) = cluster.keep("made/info/refs?service=git-upload-pack");

    print_cost(folder, &cluster);
    let (ours, theirs) = (format!("http://{holder}/made"), format!("http://{origin}/made.git"));
    let ways = [
        ("git clone --depth 1", Some("--depth=1")),
        ("partial git clone", Some("--filter=blob:none")),
        ("git clone", None),
    ];
    for (what, option) in ways {
        for count in [1, CLONES_MAX] {
            let side = |url| Side { servers: &[], turn: move |_| clone(folder, url, option, count) };
            let what = format!("{what}, {count} at a time");
            let row = Row { what: &what, beside: "git's http-backend", show: |rate| format!("{rate:.1} /s") };
            compare(&row, options.rounds, side(&ours), side(&theirs));
        }
    }
}

/// Clones a repository 32 times across all nodes, and compares the CPU time of later clones with that of the first.
fn print_cost(folder: &Path, cluster: &Cluster) {
    let cost = |count: usize, address: &SocketAddr| {
        let before = cpu_seconds(&[&cluster.process]);
        clone(folder, &format!("http://{address}/made"), None, count);
        cpu_seconds(&[&cluster.process]) - before
    };
    let nodes = cluster.addresses();
    let first = cost(1, &nodes[0]);
    let others: f64 = [10, 10, 11].iter().zip(&nodes).map(|(count, node)| cost(*count, node)).sum();
    let ms = |seconds: f64| format!("{:.0} ms", seconds * 1_000.0);
    let (each, share) = (others / 31.0, format!("{:.2}", others / 31.0 / first));
    line(["git clone, each of 31 more", "the first one", &ms(each), &ms(first), "", &share]);
}

/// Returns an nginx server block for `git http-backend`.
pub(crate) fn backend(folder: &Path, address: &SocketAddr) -> String {
    let programs = command("git").arg("--exec-path").output().unwrap().stdout;
    let (programs, folder) = (String::from_utf8(programs).unwrap(), folder.display());
    let variables = [
        ("SCRIPT_FILENAME", format!("{}/git-http-backend", programs.trim())),
        ("GIT_PROJECT_ROOT", format!("{folder}/origin")),
        ("GIT_HTTP_EXPORT_ALL", "1".to_owned()),
        ("PATH_INFO", "$uri".to_owned()),
        ("QUERY_STRING", "$query_string".to_owned()),
        ("REQUEST_METHOD", "$request_method".to_owned()),
        ("CONTENT_TYPE", "$content_type".to_owned()),
        ("CONTENT_LENGTH", "$content_length".to_owned()),
    ];
    let variables = variables.map(|(name, value)| format!("fastcgi_param {name} {value};\n")).concat();
    format!("server {{ listen {address}; location / {{ fastcgi_pass unix:{folder}/cgi;\n{variables}}} }}\n")
}

/// Clones `count` times at once, and returns that number.
fn clone(folder: &Path, url: &str, option: Option<&str>, count: usize) -> f64 {
    let clones = folder.join("clones");
    let start = |number: usize| -> Child {
        let mut clone = git();
        clone.args(["clone", "--quiet", "--no-checkout"]).args(option).arg(url).arg(clones.join(number.to_string()));
        clone.spawn().unwrap()
    };
    let started: Vec<Child> = (0..count).map(start).collect();
    for mut child in started {
        assert!(child.wait().unwrap().success(), "cannot clone {url}");
    }
    fs::remove_dir_all(clones).unwrap();
    count as f64
}

/// Returns a git command that ignores system and user settings.
pub(crate) fn git() -> Command {
    let mut git = command("git");
    git.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1").env("no_proxy", "127.0.0.1");
    git
}

/// Makes a bare repository with a history, packed as its server would do it.
pub(crate) fn make_repository(path: &Path) {
    let run = |command: &mut Command| assert!(command.status().unwrap().success(), "{command:?}");
    run(git().args(["init", "--quiet", "--bare", "--initial-branch=main"]).arg(path));
    let mut import = git();
    import.arg("--git-dir").arg(path).args(["fast-import", "--quiet"]).stdin(Stdio::piped());
    let mut import = import.spawn().unwrap();
    import.stdin.take().expect("piped").write_all(history().as_bytes()).unwrap();
    assert!(import.wait().unwrap().success());
    run(git().arg("--git-dir").arg(path).args(["gc", "--quiet"]));
    run(git().arg("--git-dir").arg(path).args(["config", "uploadpack.allowFilter", "true"]));
}

/// Commits for `git fast-import`: the first makes all files, and each one rewrites a few.
fn history() -> String {
    let mut text = String::new();
    for commit in 0..COMMITS {
        let message = format!("Commit {commit}");
        write!(text, "commit refs/heads/main\ncommitter A <a@b> {} +0000\n", 1_700_000_000 + commit).unwrap();
        write!(text, "data {}\n{message}\n", message.len()).unwrap();
        let changed = if commit == 0 { 0..FILES } else { commit * CHANGES..(commit + 1) * CHANGES };
        for number in changed.map(|number| number % FILES) {
            let content = content(number, commit);
            write!(text, "M 644 inline folder-{}/{number}\ndata {}\n{content}\n", number % 20, content.len()).unwrap();
        }
    }
    text
}

/// Lines that are hard to compress, of which a tenth changes with each commit.
fn content(file: u32, commit: u32) -> String {
    let line = |line: u32| {
        let version = if line % 10 == commit % 10 { commit } else { 0 };
        let seed = u64::from(file) << 40 | u64::from(line) << 20 | u64::from(version);
        format!("{:016x} {:016x}\n", seed.wrapping_mul(0x9E37_79B9_7F4A_7C15), seed.wrapping_mul(0xD1B5_4A32_D192_ED03))
    };
    (0..LINES).map(line).collect()
}
