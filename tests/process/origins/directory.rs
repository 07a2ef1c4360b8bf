//! Symbolic links in a source directory.

use std::{fs, os::unix::fs::symlink};

use super::harness::{Cluster, QUICK, get};

#[tokio::test]
async fn a_link_gives_no_access_to_another_folder_or_to_a_hidden_file() {
    let dir = tempfile::tempdir().unwrap();
    let (source, rules) = (dir.path().join("source"), dir.path().join("rules"));
    for file in ["pub/v1/file", "pub/.env", "pub/.git/config", "sec/file"].map(|name| source.join(name)) {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "content").unwrap();
    }
    for (link, target) in [
        ("latest", "v1/file"),
        ("file", "../sec/file"),
        ("chain", "file"),
        ("folder", "../sec"),
        ("env", ".env"),
        ("git", ".git"),
    ] {
        symlink(target, source.join("pub").join(link)).unwrap();
    }
    fs::write(&rules, "anyone read pub/*\n").unwrap();
    for (options, across_folders) in [
        (&["--auth", "tokens", "--rules", rules.to_str().unwrap()][..], 404),
        (&["--allow", "pub/*"], 404),
        (&["--allow", "pub", "--key-depth", "1"], 404),
        (&["--allow", "pub/*", "--key-depth", "2"], 404),
        (&["--allow", "pub/*", "--files-symlinks", "source"], 200),
        (&["--files-symlinks", "folder"], 404),
        (&[], 200),
    ] {
        let cluster = Cluster::start(1, QUICK, &[&["--files", source.to_str().unwrap()], options].concat()).await;
        for (path, status) in [
            ("latest", 200),
            ("file", across_folders),
            ("chain", across_folders),
            ("folder/file", across_folders),
            ("env", 404),
            ("git/config", 404),
        ] {
            let response = get(cluster.nodes[0].http, &format!("/pub/{path}")).await.unwrap();
            assert_eq!(response.status, status, "{path} with {options:?}");
        }
    }
}

#[tokio::test]
async fn a_missing_source_directory_is_an_outage() {
    let source = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, QUICK, &["--files", source.path().to_str().unwrap()]).await;
    drop(source);
    assert_eq!(get(cluster.nodes[0].http, "/file").await.unwrap().status, 502);
}

#[tokio::test]
async fn a_variable_sets_the_allow_list() {
    let source = tempfile::tempdir().unwrap();
    let options = ["--files", source.path().to_str().unwrap()];
    let cluster = Cluster::start_with(1, QUICK, &options, |node| node.with_variable("DATAD_ALLOW", "a/*,b/*")).await;
    assert_eq!(get(cluster.nodes[0].http, "/b/file").await.unwrap().status, 404);
    assert_eq!(get(cluster.nodes[0].http, "/c/file").await.unwrap().status, 403);
}
