//! "Try it" of the README, read from there: its commands are run as they are, and print what it
//! shows.
//!
//! What differs is only what differs between any two runs: process ids, and the ports, because
//! those in the README may be in use.

use std::{
    cell::RefCell,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use super::harness::{Dev, DevNode, Tls, Upstream, command, eventually};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The name by which `cargo run` calls the program. The commands that it suggests begin with the same.
const BUILT: &str = "target/debug/datad-gossip";

/// The README's words for the time until a lost copy is replaced, and what they may mean on a busy
/// machine.
const HEALED: (&str, std::ops::Range<Duration>) =
    ("some ten seconds later the third node copies the key", Duration::from_secs(9)..Duration::from_secs(40));

/// The node to which the README's requests go, counted from 0. It is not killed, so commands ask it
/// as well.
const ASKED: usize = 1;

/// "Try it", and what stands in its blocks.
struct Readme {
    section: String,
    dev: String,
    all_tests: String,
    welcome: String,
    curl: String,
    locate: String,
    located: String,
}

impl Readme {
    fn read() -> Self {
        let readme = std::fs::read_to_string(Path::new(ROOT).join("README.md")).unwrap();
        let (_, section) = readme.split_once("\n## Try it\n").expect("the README has this section");
        let section = section.split("\n## ").next().unwrap_or_default().to_owned();
        let lines = blocks(&section, "sh").concat().lines().map(str::to_owned).collect::<Vec<_>>();
        let Ok([dev, all_tests, curl, locate]) = <[String; 4]>::try_from(lines) else { panic!("{section}") };
        let Ok([welcome, located]) = <[String; 2]>::try_from(blocks(&section, "text")) else { panic!("{section}") };
        Self { section, dev, all_tests, welcome, curl, locate, located }
    }

    /// What stands between backquotes in its sentences, and begins with `start`.
    fn span(&self, start: &str) -> String {
        let prose: String = self.section.split("\n```").step_by(2).collect();
        let span = prose.split('`').skip(1).step_by(2).find(|span| span.starts_with(start));
        span.unwrap_or_else(|| panic!("the README has no `{start}...`")).to_owned()
    }
}

/// The blocks of `section` in this language.
fn blocks(section: &str, language: &str) -> Vec<String> {
    let blocks = section.split("\n```").skip(1).step_by(2);
    blocks.filter_map(|block| Some(format!("{}\n", block.strip_prefix(language)?.strip_prefix('\n')?))).collect()
}

/// `line` as a shell runs it, with the program under test.
fn shell(line: &str, folder: &Path) -> Command {
    let line = line.replace("cargo run --", "datad-gossip");
    let programs = Path::new(command()).parent().unwrap().display();
    let path = format!("{programs}:{}", std::env::var("PATH").unwrap());
    let mut shell = Command::new("bash");
    shell.args(["-c", &line]).current_dir(folder).env("PATH", path);
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("DATAD_")) {
        shell.env_remove(name);
    }
    shell
}

/// A cluster that a command of the README has started.
struct Walk {
    readme: Readme,
    dev: Dev,
    /// The address of each node in the README, and its real one.
    addresses: Vec<(String, String)>,
}

impl Walk {
    async fn start(readme: Readme, dev: &str, variables: &[(&str, String)]) -> Self {
        // Signals are for the program, not for the shell.
        let mut command = shell(&format!("exec -a {BUILT} {dev}"), Path::new(ROOT));
        command.env("DATAD_HTTP", "127.0.0.1:0").envs(variables.iter().cloned());
        let dev = Dev::start(command).await;
        let shown = readme.welcome.lines().filter_map(DevNode::parse).map(|node| node.url);
        let addresses: Vec<_> = shown.zip(dev.nodes().into_iter().map(|node| node.url)).collect();
        assert_eq!(addresses.len(), 3, "the README shows three nodes");
        assert!(readme.curl.contains(&addresses[ASKED].0), "{}", readme.curl);
        Self { readme, dev, addresses }
    }

    /// All that `dev` has printed, with the README's addresses, without process ids and logs.
    fn printed(&self) -> String {
        let nodes = self.dev.nodes().into_iter();
        let nodes = nodes.map(|node| format!("ready {} {} pid {}", node.name, node.url, node.pid));
        let log = self.dev.log();
        let advice = log.lines().filter(|line| !line.contains(" | ")).map(str::to_owned);
        let mut text = without_pids(&nodes.chain(advice).collect::<Vec<_>>().join("\n"));
        for (shown, real) in &self.addresses {
            text = text.replace(real, shown);
        }
        // Commands ask this node unless they are told otherwise.
        text.replace(&format!(" --at {}", self.addresses[0].0), "")
    }

    /// Runs a command of the README in `folder`. It has to succeed. Returns its output.
    async fn run_in(&self, folder: &Path, line: &str) -> String {
        let line = self.addresses.iter().fold(line.to_owned(), |line, (shown, real)| line.replace(shown, real));
        let mut command = tokio::process::Command::from(shell(&line, folder));
        let ended = command.env("DATAD_AT", &self.addresses[ASKED].1).output().await.unwrap();
        let output = String::from_utf8(ended.stdout).unwrap();
        assert!(ended.status.success(), "{line}: {output}{}", String::from_utf8_lossy(&ended.stderr));
        assert!(!line.starts_with("curl") || output.starts_with("HTTP/1.1 200 "), "{line}: {output}");
        output
    }

    async fn run(&self, line: &str) -> String {
        self.run_in(Path::new(ROOT), line).await
    }

    /// Waits until `locate` prints what the README shows, with whichever nodes but `lost`. Returns
    /// those that have the key.
    async fn holders(&self, lost: &str) -> Vec<String> {
        let (printed, shown) = (RefCell::default(), &self.readme.located);
        eventually(&format!("without {lost}, something like\n{shown}"), async || {
            printed.replace(self.run(&self.readme.locate).await);
            without_names(&printed.borrow()) == without_names(shown) && !printed.borrow().contains(lost)
        })
        .await;
        let printed = printed.into_inner();
        let rows = printed.lines().skip_while(|line| !line.starts_with("NODE")).skip(1);
        rows.filter_map(|row| Some(row.split(' ').next()?.to_owned())).collect()
    }

    /// Requests the file of the README. Returns the answer, and the node that served it.
    async fn request(&self) -> (String, String) {
        let answer = self.run(&self.readme.curl).await;
        let field = format!("{}: ", self.readme.span("x-"));
        let node = answer.lines().find_map(|line| line.strip_prefix(&field)).unwrap_or_else(|| panic!("{answer}"));
        (answer.clone(), node.to_owned())
    }
}

fn without_pids(text: &str) -> String {
    let lines =
        text.lines().map(|line| if line.starts_with("ready ") { line.split(" pid ").next().unwrap() } else { line });
    lines.collect::<Vec<_>>().join("\n")
}

fn without_names(text: &str) -> String {
    let names = ["node-1", "node-2", "node-3"];
    names.iter().fold(text.trim_end().to_owned(), |text, name| text.replace(name, "node-?"))
}

#[tokio::test]
async fn the_commands_of_the_readme_print_what_it_shows() {
    let readme = Readme::read();
    // This test is one of those that it runs.
    let all_tests = Path::new(ROOT).join(readme.all_tests.split(' ').next().unwrap());
    assert_ne!(all_tests.metadata().unwrap().permissions().mode() & 0o100, 0, "{}", all_tests.display());

    let dev = readme.dev.clone();
    let walk = Walk::start(readme, &dev, &[]).await;
    eventually("it suggests what to try", async || walk.dev.log().contains("Ctrl-C")).await;
    assert_eq!(walk.printed(), without_pids(walk.readme.welcome.trim_end()));
    for suggested in walk.readme.welcome.lines().filter_map(|line| line.strip_prefix("  ")) {
        walk.run(&suggested.replace(BUILT, "datad-gossip")).await;
    }

    let (first, further) = (walk.readme.span("cache-status: "), walk.readme.span("datad-gossip; "));
    let (answer, _) = walk.request().await;
    assert!(answer.contains(&format!("\r\n{first}\r\n")), "{first}: {answer}");
    let holders = walk.holders("no node").await;
    let (answer, server) = walk.request().await;
    assert!(answer.contains(&format!("\r\ncache-status: {further}\r\n")), "{further}: {answer}");
    assert!(holders.contains(&server), "{server} served it, and {holders:?} have it");
}

#[tokio::test]
async fn when_a_holder_is_killed_the_other_serves_and_the_third_node_copies_the_key_as_the_readme_says() {
    let readme = Readme::read();
    let (words, range) = HEALED;
    assert!(readme.section.replace('\n', " ").contains(words), "the README says something else than {words:?}");
    let dev = readme.dev.clone();
    let walk = Walk::start(readme, &dev, &[]).await;
    walk.request().await;
    let mut holders = walk.holders("no node").await;
    let nodes = walk.dev.nodes();
    holders.sort_by_key(|name| *name == nodes[ASKED].name);
    let [killed, other] = &holders[..] else { panic!("{holders:?}") };
    let killed = nodes.iter().find(|node| node.name == *killed).unwrap();

    let began = Instant::now();
    walk.run(&format!("{} {}", walk.readme.span("kill "), killed.pid)).await;
    assert_eq!(walk.request().await.1, *other);
    walk.holders(&killed.name).await;
    assert!(range.contains(&began.elapsed()), "{words}, but it took {:?}", began.elapsed());
}

#[tokio::test]
async fn the_repository_that_the_readme_names_is_cloned_through_the_node_that_it_names() {
    let readme = Readme::read();
    let (dev, clone) = (readme.span("dev --git"), readme.span("git clone"));
    let (_, key) = clone.split_once("/github.com/").expect("a repository of GitHub");
    // An upstream behind a proxy of the environment takes GitHub's part.
    let upstream = Upstream::start().await;
    upstream.create(key, &[("README", b"Hello World!")]).await;
    let advertised = format!("{key}.git/info/refs");
    let moved = format!("https://github.com/git/{advertised}?service=git-upload-pack");
    upstream.redirect(&format!("/{advertised}"), &moved);
    let tls = Tls::before(&upstream).await;
    let authority = tls.authority().display().to_string();
    let variables = [("HTTPS_PROXY", tls.http()), ("SSL_CERT_FILE", authority.clone()), ("GIT_SSL_CAINFO", authority)];

    let walk = Walk::start(readme, &format!("datad-gossip {dev}"), &variables).await;
    let folder = tempfile::tempdir().unwrap();
    walk.run_in(folder.path(), &clone).await;
    let name = key.rsplit('/').next().unwrap();
    assert_eq!(std::fs::read(folder.path().join(name).join("README")).unwrap(), b"Hello World!");
}

#[tokio::test]
async fn the_repositories_of_a_folder_are_served_as_the_readme_says() {
    let readme = Readme::read();
    let folder = tempfile::tempdir().unwrap();
    let dev = readme.span("dev --git 'file:").replace("/srv/git", folder.path().to_str().unwrap());
    let walk = Walk::start(readme, &format!("datad-gossip {dev}"), &[]).await;
    let commit = "git -c user.name=A -c user.email=a@example.com commit -qm first";
    walk.run_in(folder.path(), &format!("git init -q app && cd app && echo text > a && git add a && {commit}")).await;

    walk.run_in(folder.path(), "git clone -q http://127.0.0.1:8401/app copy").await;
    assert_eq!(std::fs::read(folder.path().join("copy/a")).unwrap(), b"text\n");
}
