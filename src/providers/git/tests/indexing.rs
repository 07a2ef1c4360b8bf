//! Mirrors are indexed, and indexes stay consistent with packs.

use super::maintained;
use super::*;

/// Commits this many bytes that cannot be compressed, and pushes them.
async fn grow(lab: &Lab, bytes: usize) {
    let mut state = 1u64 + bytes as u64;
    let noise = std::iter::repeat_with(|| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    });
    fs::write(lab.path("work/noise"), noise.take(bytes).collect::<Vec<u8>>()).unwrap();
    lab.git(&["-C", "work", "add", "noise"]).await;
    lab.git(&["-C", "work", "commit", "-q", "-m", "noise"]).await;
    lab.push("+trunk").await;
}

/// The names of all bitmaps of a mirror.
fn bitmaps(provider: &Git, name: &str) -> Vec<String> {
    let folder = provider.path_of(&key(name)).join("objects/pack");
    let names = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(".bitmap")).collect()
}

async fn is_sound(lab: &Lab, provider: &Arc<Git>, name: &str) -> bool {
    let path = provider.path_of(&key(name));
    let front = Front::new(provider.clone()).await;
    let clone = format!("clone-{}", fs::read_dir(lab.dir.path()).unwrap().count());
    lab.git(&["clone", "-q", &front.url(name), &clone]).await;
    lab.git(&["-C", &clone, "fsck", "--strict"]).await;
    provider.verify(&key(name), &crate::provider::ScrubThrottle::unlimited()).await.is_ok()
        && lab.run(&["--git-dir", path.to_str().unwrap(), "fsck"]).await.0
}

/// Waits until a mirror has one bitmap, which is not `old`, and returns its name.
async fn indexed(provider: &Git, old: &str) -> String {
    let found = || bitmaps(provider, "org/repo").into_iter().filter(|name| name != old).collect::<Vec<_>>();
    eventually("it is indexed", || found().len() == 1).await;
    found().remove(0)
}

#[tokio::test]
async fn a_mirror_is_indexed_again_only_when_much_has_arrived() {
    let lab = Lab::new().await;
    let holder = lab.provider("a");
    grow(&lab, 3 << 20).await;
    maintained(&holder).await;
    let first = indexed(&holder, "").await;
    lab.commit("little").await;
    lab.push("trunk").await;
    maintained(&holder).await;

    assert_eq!(bitmaps(&holder, "org/repo").join(","), first);
    assert!(is_sound(&lab, &holder, "org/repo").await);
    grow(&lab, 1 << 20).await;
    maintained(&holder).await;
    indexed(&holder, &first).await;
    assert!(is_sound(&lab, &holder, "org/repo").await);
}

#[tokio::test]
async fn no_index_names_objects_that_were_deleted() {
    let lab = Lab::new().await;
    let mut config = GitConfig::new(lab.template(), lab.path("a"));
    config.unreachable_kept = Duration::ZERO;
    let provider = Arc::new(Git::open(config).unwrap());
    let repo = key("org/repo");
    grow(&lab, 2 << 20).await;
    maintained(&provider).await;
    indexed(&provider, "").await;
    let old = lab.head(&provider.path_of(&repo)).await;
    lab.git(&["-C", "work", "reset", "-q", "--hard", "HEAD~1"]).await;
    grow(&lab, 5 << 20).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    maintained(&provider).await;
    let path = provider.path_of(&repo);
    assert!(!lab.run(&["--git-dir", path.to_str().unwrap(), "cat-file", "-e", &old]).await.0);
    let is_of_all = |name: &String| name.starts_with("multi");
    eventually("it is indexed", || bitmaps(&provider, "org/repo").iter().any(is_of_all)).await;
    assert!(is_sound(&lab, &provider, "org/repo").await);
}
