//! Programs that fetch with git see a release right after its push. `clients.sh` has the steps.

use super::*;

async fn use_new_releases(clients: &[&str]) {
    let lab = Mirrored::start(3, "").await;
    let runs = clients.iter().flat_map(|client| lab.cluster.nodes.iter().map(move |node| (client, node)));
    for (number, (client, node)) in runs.enumerate() {
        let dir = tempfile::tempdir().unwrap();
        let mut script =
            tokio::process::Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/process/git_mirrors/clients.sh"));
        script.arg(client).arg(format!("http://127.0.0.1:{}", node.http)).arg(lab.upstream.bare(REPO));
        let output = script.arg(number.to_string()).current_dir(&dir).output().await.unwrap();
        assert!(output.status.success(), "{client} at {}: {}", node.name, String::from_utf8_lossy(&output.stderr));
    }
}

#[tokio::test]
async fn submodules_and_ci_runners_get_a_new_commit() {
    use_new_releases(&["submodules", "runner"]).await;
}

#[tokio::test]
#[ignore = "needs npm, pip, go and jj; run by tests/long clients"]
async fn package_managers_and_jj_get_a_new_tag() {
    use_new_releases(&["cargo", "npm", "pip", "go", "jj"]).await;
}
