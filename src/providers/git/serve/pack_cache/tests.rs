//! Tests of the pack cache, including disk failures.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize},
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use http_body_util::channel::Channel;

use super::*;
use crate::{
    fs::testing::{Fault, Faulty},
    provider::{self, BoxError, full},
    providers::git::resource::Caller,
};

/// A cache in its own directory, and a count of git runs.
struct Fixture {
    pack_cache: PackCache,
    runs: Arc<AtomicUsize>,
    _folder: tempfile::TempDir,
}

const LIMIT: u64 = 1 << 20;

impl Fixture {
    fn new(durable: &Durable) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let pack_cache = PackCache::new(durable, folder.path().to_owned(), LIMIT, 100);
        Self { pack_cache, runs: Arc::default(), _folder: folder }
    }

    async fn produce(&self, key_dir: &str, content: &Bytes) -> Result<Response<Body>, ServeError> {
        let runs = self.runs.clone();
        let content = content.clone();
        let produce = async move {
            runs.fetch_add(1, Ordering::SeqCst);
            let (mut sender, body) = Channel::<Bytes, BoxError>::new(1);
            tokio::spawn(async move {
                for at in (0..content.len()).step_by(1_000) {
                    tokio::task::yield_now().await;
                    if sender.send_data(content.slice(at..content.len().min(at + 1_000))).await.is_err() {
                        return;
                    }
                }
            });
            Ok(Response::new(provider::body(body)))
        };
        self.pack_cache.share(cache_key(key_dir), || Priority::Normal, None, produce.boxed()).await
    }

    async fn read(&self, key_dir: &str, content: &Bytes) -> Result<Bytes, String> {
        let response = self.produce(key_dir, content).await.map_err(|error| error.to_string())?;
        response.into_body().collect().await.map(|body| body.to_bytes()).map_err(|error| error.to_string())
    }

    fn runs(&self) -> usize {
        self.runs.load(Ordering::SeqCst)
    }
}

fn cache_key(key_dir: &str) -> CacheKey {
    let (head, ()) = http::Request::new(()).into_parts();
    CacheKey::new(Path::new(key_dir), Caller::Client, &head, &[])
}

fn content(length: usize) -> Bytes {
    (0..length).map(|at| (at / 7 % 256) as u8).collect::<Vec<_>>().into()
}

#[tokio::test]
async fn all_who_ask_for_the_same_at_once_or_later_get_the_bytes_of_one_run() {
    let fixture = Fixture::new(&Durable::default());
    for (number, length) in [0, 500, 9_000, 400_000].into_iter().enumerate() {
        let key_dir = format!("/{length}");
        let content = content(length);
        for round in 0..2 {
            let all = join_all((0..20).map(|_| fixture.read(&key_dir, &content))).await;
            assert!(all.iter().all(|read| read.as_ref() == Ok(&content)), "{length} bytes, round {round}");
            assert_eq!(fixture.runs(), number + 1, "{length} bytes, round {round}");
        }
    }
    fixture.pack_cache.forget(Path::new("/9000"));
    fixture.read("/9000", &content(9_000)).await.unwrap();
    fixture.read("/500", &content(500)).await.unwrap();
    assert_eq!(fixture.runs(), 5);
}

#[tokio::test]
async fn what_was_used_last_stays_within_the_space_for_all() {
    let fixture = Fixture::new(&Durable::default());
    let content = content(300_000);
    for number in 0..10 {
        fixture.read(&format!("/{number}"), &content).await.unwrap();
        assert!(fixture.pack_cache.0.on_disk.weight() <= LIMIT);
    }
    assert!(fixture.pack_cache.0.on_disk.len() >= 2);
    fixture.pack_cache.fit_to_disk(0);
    assert!(fixture.pack_cache.0.on_disk.weight() <= LIMIT / FREE_SHARE);
}

#[tokio::test]
async fn git_goes_on_while_anyone_reads_and_ends_with_the_last_one() {
    let fixture = Fixture::new(&Durable::default());
    let ended = Arc::new(AtomicBool::new(false));
    let running = Channel::<Bytes, BoxError>::new(1);
    let (mut sender, body) = running;
    let first = fixture.pack_cache.share(
        cache_key("/a"),
        || Priority::Normal,
        None,
        async { Ok(Response::new(provider::body(body))) }.boxed(),
    );
    let first = first.await.unwrap();
    let second = fixture.produce("/a", &Bytes::new()).await.unwrap();
    assert_eq!(fixture.runs(), 0, "it has joined the first one");
    drop(first);
    sender.send_data(Bytes::from_static(b"more")).await.unwrap();
    let mut second = second.into_body();
    assert_eq!(second.frame().await.unwrap().unwrap().into_data().unwrap(), "more");
    let noted = ended.clone();
    let watch = tokio::spawn(async move {
        while sender.send_data(Bytes::from_static(b"x")).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        noted.store(true, Ordering::SeqCst);
    });
    drop(second);
    tokio::time::timeout(Duration::from_secs(20), watch).await.unwrap().unwrap();
    assert!(ended.load(Ordering::SeqCst));
    assert!(fixture.pack_cache.0.in_progress().is_empty());
}

#[tokio::test]
async fn a_disk_that_takes_nothing_delays_no_client() {
    for fault in [Fault::Write, Fault::WriteHalf] {
        let medium = Arc::new(Faulty::new(fault));
        let fixture = Fixture::new(&Durable::on(medium.clone()));
        medium.begin();
        let content = content(5_000_000);
        let all = join_all((0..3).map(|_| fixture.read("/a", &content))).await;
        assert!(all.iter().all(|read| read.as_ref() == Ok(&content)), "{fault:?}");
        assert!(fixture.pack_cache.0.on_disk.is_empty(), "{fault:?}");
    }
}

#[tokio::test]
async fn an_answer_that_is_larger_than_all_space_reaches_its_readers_and_is_not_kept() {
    let fixture = Fixture::new(&Durable::default());
    let content = content(3 * LIMIT as usize);
    let slow = async {
        let mut body = fixture.produce("/a", &content).await.unwrap().into_body();
        let mut read = Vec::new();
        while let Some(frame) = body.frame().await {
            read.extend_from_slice(&frame.unwrap().into_data().unwrap());
            if read.len() % 100_000 == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
        assert!(read == content);
    };
    let (read, ()) = tokio::join!(fixture.read("/a", &content), slow);
    assert!(read.unwrap() == content);
    assert_eq!((fixture.runs(), fixture.pack_cache.0.on_disk.len()), (1, 0));
    fixture.read("/a", &content).await.unwrap();
    assert_eq!(fixture.runs(), 2);
    fixture.read("/b", &content.slice(..200_000)).await.unwrap();
    assert_eq!(fixture.pack_cache.0.on_disk.len(), 1, "the space is free again");
}

#[tokio::test]
async fn what_the_disk_has_lost_is_asked_for_again() {
    let medium = Arc::new(Faulty::new(Fault::WriteCut));
    let fixture = Fixture::new(&Durable::on(medium.clone()));
    medium.begin();
    let content = content(300_000);
    // Concurrent readers most likely read from memory.
    let first = fixture.read("/a", &content).await;
    medium.end();
    if first.is_ok() {
        fixture.read("/a", &content).await.unwrap_err();
    }
    assert_eq!(fixture.read("/a", &content).await.unwrap(), content);
    assert_eq!(fixture.read("/a", &content).await.unwrap(), content);
    assert_eq!(fixture.runs(), 2);
}

#[tokio::test]
async fn an_error_reaches_all_who_wait_and_nobody_later() {
    let fixture = Fixture::new(&Durable::default());
    let fails = || async { Err(ServeError::Suspect("canary".to_owned())) }.boxed();
    for error in
        join_all((0..3).map(|_| fixture.pack_cache.share(cache_key("/a"), || Priority::Normal, None, fails()))).await
    {
        assert!(matches!(error, Err(ServeError::Suspect(reason)) if reason == "canary"));
    }
    assert_eq!(fixture.read("/a", &content(9)).await.unwrap(), content(9));
    let refused = || {
        let response = Response::builder().header(SECOND_OPINION, "?1").body(full("no")).unwrap();
        async { Ok(response) }.boxed()
    };
    fixture
        .pack_cache
        .share(cache_key("/b"), || Priority::Normal, None, refused())
        .await
        .unwrap()
        .into_body()
        .collect()
        .await
        .unwrap();
    assert_eq!(fixture.read("/b", &content(9)).await.unwrap(), content(9), "the mirror may have it meanwhile");
}
