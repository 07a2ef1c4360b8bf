//! Unreachable objects are deleted, in time and never while a client reads.

use super::maintained;
use super::*;

#[tokio::test]
async fn unreachable_objects_go_two_weeks_after_they_were_found_whatever_the_age_of_their_pack() {
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);
    let lab = Lab::new().await;
    let provider = lab.provider("a");
    let repo = key("org/repo");
    maintained(&provider).await;
    let key_dir = provider.mirrors.store.key_dir(&repo);
    let path = key_dir.to_str().unwrap();
    let has = async |id: &str| lab.run(&["--git-dir", path, "cat-file", "-e", id]).await.0;
    // Makes the pack years old.
    age(&key_dir, DAY * 1000);
    let old = force_push(&lab, &provider, "two").await;
    assert!(key_dir.join("datad-dropped").exists());
    age(&key_dir, DAY * 2);
    maintained(&provider).await;
    assert!(has(&old).await && !key_dir.join("datad-dropped").exists(), "it is found");
    assert!(walk(&key_dir).iter().any(|file| file.extension().is_some_and(|end| end == "mtimes")));
    maintained(&provider).await;
    assert!(has(&old).await, "it is there for two weeks more");
    let newer = force_push(&lab, &provider, "three").await;
    age(&key_dir, DAY * 2);
    maintained(&provider).await;
    assert!(has(&old).await && has(&newer).await);
    assert!(lab.same_references(&provider, "org/repo").await && lab.head(&key_dir).await != newer);
    assert!(lab.same_references(&provider, "org/repo").await);
}

#[tokio::test]
async fn unreachable_objects_go_when_no_client_reads_the_mirror() {
    let lab = Lab::new().await;
    let mut config = GitConfig::new(lab.template(), lab.path("a"));
    config.unreachable_kept = Duration::ZERO;
    // Without the pack cache, git runs for as long as the client reads.
    config.cache_bytes = 0;
    let provider = Arc::new(Git::open(config).unwrap());
    let repo = key("org/repo");
    maintained(&provider).await;
    let key_dir = provider.mirrors.store.key_dir(&repo);
    let path = key_dir.to_str().unwrap();
    let has = async |id: &str| lab.run(&["--git-dir", path, "cat-file", "-e", id]).await.0;
    // A response that is not read to its end counts as being read.
    let asked = request(Method::GET, "/org/repo/info/refs?service=git-upload-pack");
    let reading = provider.serve(&repo, asked).await.unwrap();
    let old = force_push(&lab, &provider, "two").await;
    assert!(has(&old).await, "a client may be reading it");
    drop(reading);
    tokio::time::sleep(Duration::from_secs(1)).await;
    maintained(&provider).await;
    assert!(!has(&old).await, "nothing leads to it");
    assert!(lab.same_references(&provider, "org/repo").await);
    let front = Front::new(Arc::clone(&provider)).await;
    lab.git(&["clone", "-q", &front.url("org/repo"), "clone"]).await;
    assert_eq!(fs::read_to_string(lab.path("clone/file")).unwrap(), "two");
}

/// Replaces the only commit of the origin, and mirrors that. Returns the former commit.
async fn force_push(lab: &Lab, provider: &Git, text: &str) -> String {
    let old = lab.head(&lab.path("up/org/repo")).await;
    fs::write(lab.path("work/file"), text).unwrap();
    lab.git(&["-C", "work", "commit", "-q", "-a", "--amend", "-m", text]).await;
    lab.push("+trunk").await;
    maintained(provider).await;
    old
}

/// Makes the times in the mirror older by `by`.
fn age(key_dir: &Path, by: Duration) {
    for file in walk(key_dir) {
        let name = file.file_name().unwrap().to_str().unwrap().to_owned();
        if name == "datad-dropped" || file.parent().unwrap().ends_with("objects/pack") {
            let file = fs::File::open(&file).unwrap();
            file.set_modified(file.metadata().unwrap().modified().unwrap() - by).unwrap();
        }
    }
}

fn walk(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { walk(&path) } else { vec![path] }).collect()
}
