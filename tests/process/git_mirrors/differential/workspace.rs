//! Two repositories that get the same commands: one from the origin, and one through the cluster.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};

use super::origin::History;
use crate::harness::git;

/// Stands for the URL in a command.
const URL: &str = "URL";

pub(super) struct Workspace {
    direct: tempfile::TempDir,
    cached: tempfile::TempDir,
    /// The commands so far.
    log: Vec<String>,
}

pub(super) enum Outcome {
    Same,
    BothFailed,
    /// The manual's exception: the cluster also deepens a commit that no reference of the origin reaches.
    DeepenedUnreachable,
    Different(String),
}

impl Workspace {
    /// Returns a new workspace, and its first command.
    pub(super) async fn draw(history: &History, rng: &mut StdRng) -> (Self, Vec<String>) {
        let workspace =
            Self { direct: tempfile::tempdir().unwrap(), cached: tempfile::tempdir().unwrap(), log: Vec::new() };
        let branch = history.name("refs/heads/", rng);
        let filter = ["", "", "--filter=blob:none", "--filter=tree:0"].choose(rng).unwrap();
        if rng.random_ratio(1, 3) {
            for folder in [&workspace.direct, &workspace.cached] {
                git(folder.path(), ["init", "--quiet"]).await.unwrap();
                git(folder.path(), ["remote", "add", "origin", URL]).await.unwrap();
            }
            let wanted = if rng.random_ratio(2, 3) { history.recent_commit(rng) } else { history.full_name(rng) };
            return (workspace, words(&format!("fetch --no-tags --depth=1 {filter} origin {wanted}"), rng));
        }
        let options = match rng.random_range(0..9) {
            0 | 1 => String::new(),
            2 => format!("--depth={} --branch={branch}", rng.random_range(1..4)),
            3 => "--depth=2 --no-single-branch".to_owned(),
            4 => format!("--single-branch --branch={branch}"),
            5 => format!("--depth=1 --branch={}", history.name("refs/tags/", rng)),
            6 => format!("--shallow-since=@{}", history.recent_date(rng)),
            7 => format!("--shallow-exclude={} --branch={branch}", excluded(history, rng)),
            _ => "--mirror".to_owned(),
        };
        (workspace, words(&format!("clone {options} {filter} {URL} ."), rng))
    }

    pub(super) fn draw_fetch(&self, history: &History, rng: &mut StdRng) -> Vec<String> {
        let wanted = match rng.random_range(0..5) {
            0 => String::new(),
            1 => history.recent_commit(rng),
            2 => read(self.direct.path(), "FETCH_HEAD").get(..40).unwrap_or_default().to_owned(),
            _ => history.full_name(rng),
        };
        let options = match rng.random_range(0..12) {
            0 => return words(&format!("ls-remote --symref {URL}"), rng),
            1 | 2 => String::new(),
            3 => "--tags".to_owned(),
            4..7 => format!("--deepen={}", rng.random_range(1..4)),
            7 => format!("--depth={}", rng.random_range(1..4)),
            8 if !read(self.direct.path(), "shallow").is_empty() => "--unshallow".to_owned(),
            9 => format!("--shallow-since=@{}", history.recent_date(rng)),
            _ => format!("--shallow-exclude={}", excluded(history, rng)),
        };
        words(&format!("fetch --force --prune {options} origin {wanted}"), rng)
    }

    pub(super) async fn run(&mut self, command: &[String], history: &History, url: &str) -> Outcome {
        self.log.push(command.join(" "));
        let shallow = read(self.direct.path(), "shallow");
        let origin = format!("file://{}", history.folder.display());
        let results =
            tokio::join!(run_in(self.direct.path(), command, &origin), run_in(self.cached.path(), command, url));
        let difference = match results {
            (Err(_), Err(_)) => return Outcome::BothFailed,
            (Ok(_), Err(error)) if self.fails_at_any_http_origin(command, &error) => return Outcome::BothFailed,
            (Ok(direct), Ok(cached)) if direct == cached => return Outcome::Same,
            (Ok(direct), Ok(cached)) => {
                let reachable = history.reachable().await;
                let deepens = command.iter().any(|word| word.starts_with("--deepen"));
                if deepens && shallow.lines().any(|id| !reachable.contains(id)) {
                    return Outcome::DeepenedUnreachable;
                }
                format!(
                    "only at the origin: {:?}\nonly through the cluster: {:?}",
                    &direct - &cached,
                    &cached - &direct
                )
            }
            (direct, cached) => format!("at the origin: {:?}\nthrough the cluster: {:?}", direct.err(), cached.err()),
        };
        Outcome::Different(format!("{}\n{difference}", self.log.join("\n")))
    }

    /// A partial clone can list a shallow commit that it lacks. With protocol 0, git then deepens it from `file://`, but not over HTTP.
    fn fails_at_any_http_origin(&self, command: &[String], error: &str) -> bool {
        let is_partial = self.log[0].contains("--filter");
        let is_version_0 = command.iter().any(|word| word == "protocol.version=0");
        is_partial && is_version_0 && error.contains("error in object: unshallow")
    }
}

fn excluded(history: &History, rng: &mut StdRng) -> String {
    history.name(["refs/heads/", "refs/heads/", "refs/tags/", "refs/"].choose(rng).unwrap(), rng)
}

/// Splits a command, and draws its protocol version.
fn words(command: &str, rng: &mut StdRng) -> Vec<String> {
    let protocol = [0, 2, 2].choose(rng).unwrap();
    format!("-c protocol.version={protocol} {command}").split_whitespace().map(str::to_owned).collect()
}

/// Returns the facts that a user can see afterwards.
async fn run_in(folder: &Path, command: &[String], url: &str) -> Result<BTreeSet<String>, String> {
    if git_dir(folder).join("config").exists() {
        git(folder, ["remote", "set-url", "origin", url]).await?;
    }
    let output = git(folder, command.iter().map(|word| if word == URL { url } else { word })).await?;
    let fetch_head = read(folder, "FETCH_HEAD");
    let fetched = Vec::from_iter(fetch_head.lines().map(|line| &line[..40]));
    let commits = git(folder, [&["rev-list", "--parents", "--all"], &fetched[..]].concat()).await?;
    let file = std::fs::read_to_string(folder.join("file")).unwrap_or_default();
    let sections = [
        ("output", output),
        ("reference", references(folder).await),
        ("fetched", fetched.join("\n")),
        ("commit", commits),
        // It also lists commits that no reference reaches, which a later fetch may make visible.
        ("shallow", read(folder, "shallow")),
        ("file", file),
    ];
    Ok(sections.iter().flat_map(|(kind, text)| text.lines().map(move |line| format!("{kind} {line}"))).collect())
}

/// Returns a line `ID NAME` for each reference.
pub(super) async fn references(folder: &Path) -> String {
    git(folder, ["for-each-ref", "--format=%(objectname) %(refname)"]).await.unwrap()
}

fn git_dir(folder: &Path) -> PathBuf {
    if folder.join(".git").exists() { folder.join(".git") } else { folder.to_owned() }
}

fn read(folder: &Path, name: &str) -> String {
    std::fs::read_to_string(git_dir(folder).join(name)).unwrap_or_default()
}
