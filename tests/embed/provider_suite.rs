//! The suite for providers: those of this crate pass, and each wrong one is told which rule it breaks.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use datad_gossip::{
    key::Key,
    provider::{Body, Provider, ProviderError, ServeError, UpdateContext, UpdateError, empty, full},
    providers::{Exec, ExecConfig, Files, FilesConfig, Git, GitConfig, Memory},
    testing::{ProviderSuite, Rule, provider_suite},
};
use futures::stream::{self, BoxStream, StreamExt};
use http::{Request, Response};
use http_body_util::BodyExt;

fn value(key: &Key) -> Bytes {
    format!("value of {key}").into()
}

fn memory() -> Memory {
    Memory::new(
        |key: Key| async move { if key.as_str() == "no" { Err(UpdateError::NotFound) } else { Ok(value(&key)) } },
    )
}

/// An origin with the files `one` and `two/three`.
fn origin() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("two")).unwrap();
    for name in ["one", "two/three"] {
        fs::write(folder.path().join(name), value(&Key::new(name).unwrap())).unwrap();
    }
    folder
}

/// The suite for a provider of the files in [`origin`].
fn with_files(suite: ProviderSuite) -> ProviderSuite {
    suite.keys(["one", "two/three"]).missing("no").judge(|key, bytes| *bytes == value(key))
}

#[tokio::test]
async fn memory_passes() {
    provider_suite(|_| async { memory() }).missing("no").judge(|key, bytes| *bytes == value(key)).volatile().await;
}

#[tokio::test]
async fn files_pass() {
    let origin = origin();
    let source = origin.path().display().to_string();
    with_files(provider_suite(move |folder| {
        let source = source.clone();
        async move { Files::open(FilesConfig::new(source, folder)).unwrap() }
    }))
    .await;
}

/// Keeps each key in a file, whose content it takes from a peer or from the folder `$ORIGIN`.
const KEEPER: &str = r#"
case $1 in
has) test -f "$2" ;;
keys) find . -type f ! -name '.*' | cut -c 3- ;;
update)
  mkdir -p "$(dirname "$2")"
  if [ -n "${DATAD_PEER_URL:-}" ]; then curl -sSf "$DATAD_PEER_URL/$2" -o .new
  else [ -f "$ORIGIN/$2" ] || exit 44; cp "$ORIGIN/$2" .new; fi
  mv .new "$2" ;;
remove) rm -f "$2" ;;
*) exit 64 ;;
esac
"#;

#[tokio::test]
async fn a_program_passes() {
    let origin = origin();
    let folder = tempfile::tempdir().unwrap();
    let program = folder.path().join("keeper");
    fs::write(&program, format!("#!/bin/sh\nset -e\nORIGIN='{}'{KEEPER}", origin.path().display())).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    with_files(provider_suite(move |folder| {
        let program = program.clone();
        async move { Exec::open(ExecConfig::new(program, folder)).unwrap() }
    }))
    .await;
}

pub(crate) fn git(folder: &Path, arguments: &[&str]) {
    let mut git = Command::new("git");
    git.args(["-c", "user.name=n", "-c", "user.email=e@x"]).args(arguments).current_dir(folder);
    let output = git.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
async fn git_passes() {
    let origin = tempfile::tempdir().unwrap();
    for name in ["one", "two"] {
        git(origin.path(), &["init", "-q", name]);
        git(&origin.path().join(name), &["commit", "-q", "--allow-empty", "-m", name]);
    }
    let template = format!("file://{}/{{key}}", origin.path().display());
    provider_suite(move |folder| {
        let template = template.clone();
        async move { Git::open(GitConfig::new(template, folder)).unwrap() }
    })
    .keys(["one", "two"])
    .missing("no")
    .request(|key| Request::get(format!("/{key}/info/refs?service=git-upload-pack")).body(empty()).unwrap())
    .await;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    HasLies,
    WrongBytes,
    Panics,
    Hangs,
    RemovesNothing,
    ListsNothing,
    IgnoresPeers,
    /// Keeps a key that the origin denies, empty.
    KeepsMissing,
    /// A key that is new is there before it is complete.
    ShowsHalves,
    /// Takes what a dying peer has sent for everything.
    TakesHalves,
    /// Gives clients a 404 instead of the node an error.
    AnswersForAbsent,
    None,
}

struct Wrong {
    memory: Memory,
    bug: Bug,
}

#[async_trait]
impl Provider for Wrong {
    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        Ok(self.bug == Bug::HasLies || self.memory.has(key).await?)
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        if self.bug == Bug::ListsNothing { stream::empty().boxed() } else { self.memory.keys() }
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        match self.bug {
            Bug::Panics => panic!("no key is odd"),
            Bug::Hangs => std::future::pending().await,
            Bug::IgnoresPeers => self.memory.insert(key.clone(), value(key)),
            Bug::TakesHalves if !context.peers().is_empty() => {
                let peer = context.peers().last().unwrap();
                let answer = context.fetch(peer, key, Request::new(empty())).await;
                let mut body = answer.map_err(|error| UpdateError::Unavailable(error.to_string()))?.into_body();
                let mut read = Vec::new();
                while let Some(Ok(frame)) = body.frame().await {
                    read.extend_from_slice(&frame.into_data().unwrap());
                }
                self.memory.insert(key.clone(), read);
            }
            Bug::ShowsHalves
                if key.as_str() != "no" && self.memory.bytes(key).is_none() && context.peers().is_empty() =>
            {
                self.memory.insert(key.clone(), "value");
                tokio::task::yield_now().await;
                return self.memory.update(key, context).await;
            }
            Bug::KeepsMissing if key.as_str() == "no" => self.memory.insert(key.clone(), ""),
            _ => return self.memory.update(key, context).await,
        }
        Ok(())
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        if self.bug == Bug::RemovesNothing { Ok(()) } else { self.memory.remove(key).await }
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        match self.memory.serve(key, request).await {
            Ok(_) if self.bug == Bug::WrongBytes => Ok(Response::new(full("value of another key"))),
            Err(ServeError::NotHeld) if self.bug == Bug::AnswersForAbsent => {
                Ok(Response::builder().status(404).body(empty()).unwrap())
            }
            answer => answer,
        }
    }
}

async fn broken(bug: Bug) -> Rule {
    let suite = provider_suite(move |_| async move { Wrong { memory: memory(), bug } });
    let suite = suite.missing("no").judge(|key, bytes| *bytes == value(key)).timeout(Duration::from_millis(300));
    let broken = suite.check().await.unwrap_err();
    println!("{broken}");
    broken.rule
}

#[tokio::test]
async fn a_wrong_provider_is_told_its_rule() {
    for (bug, rule) in [
        (Bug::HasLies, Rule::KnowsWhatItHas),
        (Bug::WrongBytes, Rule::ServesItsData),
        (Bug::Panics, Rule::DoesNotPanic),
        (Bug::Hangs, Rule::Ends),
        (Bug::RemovesNothing, Rule::RemovesKeys),
        (Bug::ListsNothing, Rule::ListsWhatItHas),
        (Bug::IgnoresPeers, Rule::CopiesFromPeers),
        (Bug::KeepsMissing, Rule::FetchesFromOrigin),
        (Bug::AnswersForAbsent, Rule::ServesItsData),
        (Bug::ShowsHalves, Rule::MayBeCancelled),
        (Bug::TakesHalves, Rule::CopiesFromPeers),
        // Its keys are in memory only, and it is not declared volatile.
        (Bug::None, Rule::SurvivesCrashes),
    ] {
        assert_eq!(broken(bug).await, rule, "{bug:?}");
    }
}

#[tokio::test]
#[should_panic(expected = "the provider breaks Rule::RemovesKeys")]
async fn the_panic_of_a_test_names_the_rule() {
    provider_suite(|_| async { Wrong { memory: memory(), bug: Bug::RemovesNothing } }).volatile().await;
}

/// Writes into files in place. What it serves is read from them, or kept in memory as well.
struct InPlace {
    folder: PathBuf,
    memory: Option<Memory>,
}

impl InPlace {
    fn open(folder: PathBuf, in_memory: bool) -> Self {
        let mut opened = Self { folder, memory: None };
        let memory = memory();
        for key in opened.held() {
            memory.insert(key.clone(), fs::read(opened.path(&key)).unwrap());
        }
        opened.memory = in_memory.then_some(memory);
        opened
    }

    fn path(&self, key: &Key) -> PathBuf {
        self.folder.join(key.as_str().replace('/', "+"))
    }

    fn held(&self) -> Vec<Key> {
        let names = fs::read_dir(&self.folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.map(|name| Key::new(name.replace('+', "/")).unwrap()).collect()
    }
}

#[async_trait]
impl Provider for InPlace {
    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        Ok(self.memory.as_ref().map_or_else(|| self.path(key).exists(), |memory| memory.bytes(key).is_some()))
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        match &self.memory {
            Some(memory) => memory.keys(),
            None => stream::iter(self.held()).map(Ok).boxed(),
        }
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        let fetched = memory();
        fetched.update(key, context).await?;
        let (path, bytes) = (self.path(key), fetched.bytes(key).unwrap());
        fs::write(&path, &bytes[..4])?;
        tokio::task::yield_now().await;
        fs::write(&path, &bytes)?;
        self.memory.iter().for_each(|memory| memory.insert(key.clone(), bytes.clone()));
        Ok(())
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        self.memory.iter().for_each(|memory| assert!(memory.lose(key) || !self.path(key).exists()));
        if self.path(key).exists() { Ok(fs::remove_file(self.path(key))?) } else { Ok(()) }
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        match &self.memory {
            Some(memory) => memory.serve(key, request).await,
            None => Ok(Response::new(full(fs::read(self.path(key)).map_err(|_| ServeError::NotHeld)?))),
        }
    }
}

#[tokio::test]
async fn a_provider_that_writes_in_place_serves_halves_or_leaves_them_to_a_crash() {
    for (in_memory, rule) in [(false, Rule::ServesDuringUpdates), (true, Rule::SurvivesCrashes)] {
        let suite = provider_suite(move |folder| async move { InPlace::open(folder, in_memory) });
        let broken = suite.judge(|key, bytes| *bytes == value(key)).check().await.unwrap_err();
        assert_eq!(broken.rule, rule, "{broken}");
        assert!(broken.expected.contains("await") || !in_memory, "{broken}");
    }
}
