//! Bundles, for clients and peers.

use headers::{ETag, HeaderMapExt};
use http_body_util::BodyExt;
use ring::rand::{SecureRandom, SystemRandom};

use super::*;
use crate::provider::PeerFetch;

const REPOSITORY: &str = "org/repo";

/// Commits a file of `bytes` bytes that cannot be compressed, and pushes it.
async fn push_large(lab: &Lab, bytes: usize) {
    let mut content = vec![0; bytes];
    SystemRandom::new().fill(&mut content).unwrap();
    fs::write(lab.path("work/large"), content).unwrap();
    lab.git(&["-C", "work", "config", "core.compression", "0"]).await;
    lab.git(&["-C", "work", "add", "large"]).await;
    lab.commit("large").await;
    lab.push("trunk").await;
}

async fn answer_to(provider: &Git, request: Request<Body>) -> (http::response::Parts, Vec<u8>) {
    let (head, body) = provider.serve(&key(REPOSITORY), request).await.unwrap().into_parts();
    (head, body.collect().await.unwrap().to_bytes().to_vec())
}

async fn tag(provider: &Git) -> Option<ETag> {
    let asked = request(Method::HEAD, "/org/repo/info/bundle");
    answer_to(provider, asked).await.0.headers.typed_get::<ETag>()
}

#[tokio::test]
async fn a_client_begins_with_the_bundle_and_fetches_what_is_newer() {
    let lab = Lab::new().await;
    let provider = lab.provider("a");
    provider.update(&key(REPOSITORY), alone()).await.unwrap();
    lab.commit("two").await;
    lab.push("trunk").await;
    provider.update(&key(REPOSITORY), alone()).await.unwrap();
    let front = Front::new(Arc::clone(&provider)).await;
    let bundle = format!("--bundle-uri={}", front.url("org/repo/info/bundle"));
    let said = lab.git(&["clone", &bundle, &front.url(REPOSITORY), "copy"]).await;
    assert!(!said.contains("warning"), "{said}");
    assert_eq!(fs::read_to_string(lab.path("copy/file")).unwrap(), "two");
    let first = lab.git(&["-C", "copy", "log", "--format=%s", "refs/bundles/trunk"]).await;
    assert_eq!(first, "one", "this came by the bundle");
    lab.git(&["-C", "copy", "fsck", "--strict"]).await;
}

#[tokio::test]
async fn git_is_told_of_a_large_bundle_if_it_asks() {
    let lab = Lab::new().await;
    let provider = lab.provider("a");
    let capabilities = || {
        let mut asked = request(Method::GET, "/org/repo/info/refs?service=git-upload-pack");
        asked.headers_mut().insert("git-protocol", "version=2".parse().unwrap());
        asked
    };
    let command = || {
        let asked = Request::post("/org/repo/git-upload-pack").header("git-protocol", "version=2");
        asked.body(full("0017command=bundle-uri\n0015agent=git/2.51.0\n0000")).unwrap()
    };
    for is_large in [false, true] {
        if is_large {
            push_large(&lab, 2 << 20).await;
            provider.remove(&key(REPOSITORY)).await.unwrap();
        }
        provider.update(&key(REPOSITORY), alone()).await.unwrap();
        let (_, listed) = answer_to(&provider, capabilities()).await;
        let listed = String::from_utf8(listed).unwrap();
        assert_eq!(listed.ends_with("000fbundle-uri\n0000"), is_large, "{listed}");
        assert!(listed.contains("ls-refs") && listed.ends_with("0000"), "{listed}");
        let (head, said) = answer_to(&provider, command()).await;
        assert_eq!(head.headers[header::CONTENT_TYPE], "application/x-git-upload-pack-result");
        let said = String::from_utf8(said).unwrap();
        assert_eq!(said.contains("bundle.mirror.uri=./info/bundle"), is_large, "{said}");
    }
}

#[tokio::test]
async fn a_bundle_is_read_in_parts_and_its_tag_names_its_bytes() {
    let lab = Lab::new().await;
    let provider = lab.provider("a");
    provider.update(&key(REPOSITORY), alone()).await.unwrap();
    let (head, whole) = answer_to(&provider, request(Method::GET, "/org/repo/info/bundle")).await;
    assert_eq!(head.headers[header::CONTENT_LENGTH], whole.len().to_string());
    assert!(whole.starts_with(b"# v2 git bundle\n"));
    let before = whole.windows(4).position(|four| four == b"PACK").unwrap();
    for (first, last) in [(0, 3), (before - 2, before + 2), (before, whole.len() - 1), (before + 9, before + 9)] {
        let mut asked = request(Method::GET, "/org/repo/info/bundle");
        asked.headers_mut().insert(header::RANGE, format!("bytes={first}-{last}").parse().unwrap());
        let (head, part) = answer_to(&provider, asked).await;
        assert_eq!((head.status, &part[..]), (StatusCode::PARTIAL_CONTENT, &whole[first..=last]));
    }
    fs::write(lab.path("whole.bundle"), whole).unwrap();
    lab.git(&["clone", "-q", "whole.bundle", "copy"]).await;
    assert_eq!(fs::read_to_string(lab.path("copy/file")).unwrap(), "one");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_mirror_is_copied_from_all_who_have_the_same_bundle() {
    let lab = Lab::new().await;
    push_large(&lab, 20 << 20).await;
    let first = lab.provider("first");
    first.update(&key(REPOSITORY), alone()).await.unwrap();
    let peers = Peers::new([("n1", Arc::clone(&first) as Arc<dyn Provider>)]);
    let second = lab.provider("second");
    second.update(&key(REPOSITORY), with_peers(&["n1"], &peers)).await.unwrap();
    assert_eq!(tag(&first).await, tag(&second).await);
    // Newer objects are fetched from one of them.
    lab.commit("newer").await;
    lab.push("trunk").await;
    lab.git(&["-C", "work", "tag", "-a", "-m", "v1", "v1"]).await;
    lab.push("v1").await;
    for holder in [&first, &second] {
        holder.update(&key(REPOSITORY), alone()).await.unwrap();
    }
    let holders =
        [("n1", &first), ("n2", &second)].map(|(name, holder)| (name, Arc::clone(holder) as Arc<dyn Provider>));
    let peers = Peers::new(holders);
    let third = lab.provider("third");
    third.update(&key(REPOSITORY), with_peers(&["n1", "n2"], &peers)).await.unwrap();
    assert!(peers.requests_each().iter().all(|requests| *requests > 5), "{:?}", peers.requests_each());
    assert!(lab.same_references(&third, REPOSITORY).await);
    assert_eq!(tag(&first).await, tag(&third).await);
    let mirror = third.path_of(&key(REPOSITORY));
    lab.git(&["--git-dir", mirror.to_str().unwrap(), "fsck", "--strict", "--connectivity-only"]).await;
    let front = Front::new(third).await;
    lab.git(&["clone", "-q", &front.url(REPOSITORY), "copy"]).await;
    assert_eq!(fs::read_to_string(lab.path("copy/file")).unwrap(), "newer");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_is_made_without_the_bundle_if_that_is_damaged() {
    let lab = Lab::new().await;
    push_large(&lab, 17 << 20).await;
    let holder = lab.provider("holder");
    holder.update(&key(REPOSITORY), alone()).await.unwrap();
    /// Changes a byte of each part of a bundle.
    struct Damages(Arc<Peers>);
    #[async_trait::async_trait]
    impl PeerFetch for Damages {
        async fn fetch(
            &self,
            peer: &crate::key::NodeName,
            key: &crate::key::Key,
            request: Request<Body>,
        ) -> Result<Response<Body>, crate::provider::BoxError> {
            let is_bundle = request.uri().path().ends_with("/info/bundle") && request.method() == Method::GET;
            let response = self.0.fetch(peer, key, request).await?;
            if !is_bundle {
                return Ok(response);
            }
            let (head, body) = response.into_parts();
            let mut bytes = body.collect().await?.to_bytes().to_vec();
            *bytes.last_mut().unwrap() ^= 1;
            Ok(Response::from_parts(head, full(bytes)))
        }
    }
    let peers = Peers::new([("n1", Arc::clone(&holder) as Arc<dyn Provider>)]);
    let names = vec![crate::key::NodeName::new("n1").unwrap()];
    let context =
        crate::provider::UpdateContext::new(crate::provider::UpdateReason::Repair, names, Arc::new(Damages(peers)));
    let copy = lab.provider("copy");
    copy.update(&key(REPOSITORY), context).await.unwrap();
    assert!(lab.same_references(&copy, REPOSITORY).await);
    assert_eq!(lab.leftovers("copy"), 0);
}

#[tokio::test]
async fn a_mirror_of_several_packs_has_a_bundle_again_when_they_are_combined() {
    let lab = Lab::new().await;
    let provider = lab.provider("a");
    provider.update(&key(REPOSITORY), alone()).await.unwrap();
    let first = tag(&provider).await;
    assert!(first.is_some());
    let key_dir = provider.path_of(&key(REPOSITORY));
    lab.commit("two").await;
    lab.push("trunk").await;
    provider.update(&key(REPOSITORY), alone()).await.unwrap();
    provider.mirrors.make_bundle(&key_dir).await.unwrap();
    assert_eq!(tag(&provider).await, first, "the first pack is still there");
    lab.git(&["--git-dir", key_dir.to_str().unwrap(), "repack", "-a", "-d", "-q"]).await;
    assert_eq!(tag(&provider).await, None);
    provider.mirrors.make_bundle(&key_dir).await.unwrap();
    assert!(tag(&provider).await.is_some_and(|tag| Some(tag) != first));
}
