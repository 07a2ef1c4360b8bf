//! Files of directories and web servers.

use std::{
    fs::{self, File},
    process::Command,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use http::Request;
use http_body_util::Empty;

use super::*;
use crate::harness::{Dev, command, eventually, send};

/// Unlike `QUICK`, this sets no `refresh`, which would turn the lifetime of files off.
const CONFIG: &str = "profile = 'local'\nrepair_delay = '3s'\ndisk_high = 1.0\ndisk_low = 0.999\n";

async fn reload(port: u16, path: &str) -> Answer {
    send(port, Request::get(path).header("cache-control", "no-cache").body(Empty::<Bytes>::new()).unwrap())
        .await
        .unwrap()
}

fn write_at(path: &std::path::Path, content: &str, seconds: u64) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
    File::open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
}

async fn files_at(names: &[&str]) -> Upstream {
    let upstream = Upstream::start().await;
    for name in names {
        upstream.put_file(name, name.to_string(), "text/plain");
    }
    upstream
}

#[tokio::test]
async fn a_file_of_a_directory_is_checked_after_a_minute_or_on_demand() {
    for depth in [&[][..], &["--key-depth", "1"]] {
        let source = tempfile::tempdir().unwrap();
        for name in ["asked/f", "edited/f", "deleted/f", "frozen/f"] {
            write_at(&source.path().join(name), "old", 1);
        }
        let options = [&["--files", source.path().to_str().unwrap(), "--cache-rule", "frozen/* immutable"], depth];
        let mut cluster = Cluster::start(2, CONFIG, &options.concat()).await;
        for name in ["asked", "edited", "deleted", "frozen"] {
            assert_text(&cluster, &format!("/{name}/f"), "old").await;
        }
        cluster.until_converged().await;
        // Neither the size nor the time of modification changes.
        for name in ["asked/f", "edited/f", "frozen/f"] {
            write_at(&source.path().join(name), "new", 1);
        }
        fs::remove_dir_all(source.path().join("deleted")).unwrap();
        assert_eq!(reload(cluster.nodes[1].http, "/asked/f").await.text(), "new");
        if restart_later(&mut cluster, "+61s").await {
            assert_text(&cluster, "/edited/f", "new").await;
            assert_status(&cluster, "/deleted/f", 404).await;
            assert_text(&cluster, "/frozen/f", "old").await;
        }
    }
}

#[tokio::test]
async fn dev_shows_an_edit_a_deletion_and_a_new_file_after_a_second() {
    let source = tempfile::tempdir().unwrap();
    write_at(&source.path().join("edited"), "old", 1);
    write_at(&source.path().join("deleted"), "old", 1);
    let mut dev = Command::new(command());
    dev.args(["dev", "--http", "127.0.0.1:0"]).current_dir(&source);
    let dev = Dev::start(dev).await;
    let all = async || {
        let mut found = Vec::new();
        for (node, path) in dev.nodes().iter().zip(["/edited", "/deleted", "/created"]) {
            let answer = get(node.port(), path).await.unwrap();
            found.push(answer.status.is_success().then(|| answer.text()));
        }
        found
    };
    assert_eq!(all().await, [Some("old".into()), Some("old".into()), None]);
    write_at(&source.path().join("edited"), "new", 2);
    fs::rename(source.path().join("deleted"), source.path().join("created")).unwrap();
    // Wait until the copies have expired.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(all().await, [Some("new".into()), None, Some("old".into())]);
}

#[tokio::test]
async fn directories_with_the_same_bytes_and_other_times_cause_no_copies() {
    let sources = tempfile::tempdir().unwrap();
    for (name, seconds) in [("n1", 1), ("n2", 2)] {
        write_at(&sources.path().join(name).join("file"), "same", seconds);
    }
    let own =
        |node: &mut crate::harness::Serve| node.with("--files", sources.path().join(&node.name).to_str().unwrap());
    let cluster = Cluster::start_with(2, CONFIG, &[], own).await;
    assert_text(&cluster, "/file", "same").await;
    cluster.until_held("file", 2).await;
    reload(cluster.nodes[0].http, "/file").await;
    let stored = Vec::from_iter(cluster.nodes.iter().map(|node| node.kept()));
    for node in cluster.nodes.iter().cycle().take(4) {
        assert_eq!(reload(node.http, "/file").await.header("x-datad-validation"), "fresh");
    }
    assert_eq!(Vec::from_iter(cluster.nodes.iter().map(|node| node.kept())), stored);
}

#[tokio::test]
async fn an_old_date_of_modification_does_not_extend_the_lifetime() {
    let is_replaced = Arc::new(AtomicBool::new(false));
    let state = is_replaced.clone();
    let origin = Mock::start(None, move |_| {
        let (year, text) = if state.load(SeqCst) { ("Fri, 01 Jan 2021", "new") } else { ("Wed, 01 Jan 2020", "old") };
        Some(response(200, &[("last-modified", &format!("{year} 00:00:00 GMT"))], text))
    })
    .await;
    let mut cluster = Cluster::start(1, CONFIG, &["--files", &origin.url]).await;
    assert_text(&cluster, "/file", "old").await;
    cluster.until_held("file", 1).await;
    is_replaced.store(true, SeqCst);
    if restart_later(&mut cluster, "+61s").await {
        assert_text(&cluster, "/file", "new").await;
    }
}

#[tokio::test]
async fn an_outage_brings_back_no_copy_that_a_no_store_response_has_replaced() {
    let stage = Arc::new(Mutex::new("old"));
    let current = stage.clone();
    let origin = Mock::start(None, move |_| {
        Some(match *current.lock().unwrap() {
            "old" => response(200, &[], "old"),
            "new" => response(200, &[("cache-control", "no-store")], "new"),
            _ => response(503, &[], ""),
        })
    })
    .await;
    let cluster = Cluster::start(2, CONFIG, &["--files", &origin.url]).await;
    assert_text(&cluster, "/file", "old").await;
    cluster.until_held("file", 2).await;
    *stage.lock().unwrap() = "new";
    assert_eq!(reload(cluster.nodes[0].http, "/file").await.text(), "new");
    cluster.until_held("file", 0).await;
    *stage.lock().unwrap() = "down";
    assert_status(&cluster, "/file", 502).await;
}

#[tokio::test]
async fn a_deny_rule_can_name_a_query() {
    let origin = Mock::start(None, |_| Some(response(200, &[], "content"))).await;
    let cluster = Cluster::start(1, CONFIG, &["--files", &origin.url]).await;
    assert_status(&cluster, "/file?v=2", 200).await;
    cluster.until_stored().await;
    cluster.nodes[0].ask(&["deny", "file/%3Fv=2"]).await.unwrap();
    for (path, status) in [("/file?v=2", 403), ("/file?v=1", 200), ("/file", 200)] {
        assert_status(&cluster, path, status).await;
    }
}

#[tokio::test]
async fn a_removal_reaches_a_holder_that_was_down_and_survives_a_restart_in_an_outage() {
    let upstream = files_at(&["gone", "kept/gone", "there"]).await;
    let gate = Gate::start(&upstream).await;
    let options = ["--files", &gate.files_url(), "--cache-rule", "kept/* deleted=keep", "--not-found-ttl", "1s"];
    let mut cluster = Cluster::start(3, CONFIG, &options).await;
    for name in ["gone", "kept/gone", "there"] {
        assert_text(&cluster, &format!("/{name}"), name).await;
    }
    cluster.nodes[0].ask(&["pin", "gone"]).await.unwrap();
    let holders = cluster.until_held("gone", 2).await;
    cluster.until_converged().await;
    cluster.by_name_mut(&holders[0]).kill9();

    gate.answer("gone", 404);
    for name in ["gone", "kept/gone"] {
        let error = cluster.by_name(&holders[1]).ask(&["update", name, "--wait"]).await.unwrap_err();
        assert!(error.contains("has deleted it"), "{error}");
    }
    assert_status(&cluster, "/gone", 404).await;
    let report = cluster.by_name(&holders[1]).doctor().await;
    assert!(report.contains("clients do not get the pinned `gone`"), "{report}");

    gate.answer("", 503);
    cluster.by_name_mut(&holders[1]).kill9();
    cluster.by_name_mut(&holders[0]).restart().await;
    assert_status(&cluster, "/gone", 404).await;
    cluster.by_name_mut(&holders[1]).restart().await;
    assert_status(&cluster, "/gone", 404).await;
    assert_text(&cluster, "/kept/gone", "kept/gone").await;
    assert_text(&cluster, "/there", "there").await;
    assert!(cluster.nodes[0].ready_holders("gone").await.len() >= 2, "the copies stay");

    gate.open();
    eventually("it is back", async || get(cluster.nodes[0].http, "/gone").await.unwrap().status == 200).await;
    gate.answer("", 503);
    assert_text(&cluster, "/gone", "gone").await;
}

#[tokio::test]
async fn the_cluster_asks_the_origin_about_a_removed_file_once_in_its_ttl() {
    let upstream = files_at(&["gone"]).await;
    let gate = Gate::start(&upstream).await;
    let cluster = Cluster::start(3, CONFIG, &["--files", &gate.files_url(), "--not-found-ttl", "1h"]).await;
    assert_text(&cluster, "/gone", "gone").await;
    cluster.until_converged().await;
    gate.answer("gone", 404);
    assert_eq!(reload(cluster.nodes[0].http, "/gone").await.status, 404);
    let requests = gate.mock.count(|_| true);
    gate.open();
    assert_status(&cluster, "/gone", 404).await;
    assert_eq!(gate.mock.count(|_| true), requests);
    cluster.nodes[0].ask(&["update", "gone", "--wait"]).await.unwrap();
    assert_text(&cluster, "/gone", "gone").await;
}

#[tokio::test]
async fn a_denial_is_bridged_for_the_grace_period_and_a_rate_limit_is_an_outage() {
    let upstream = files_at(&["private", "limited"]).await;
    let gate = Gate::start(&upstream).await;
    let mut upper = Cluster::start(2, CONFIG, &["--files", &gate.files_url()]).await;
    let lower = Cluster::start(1, CONFIG, &["--files", &format!("http://127.0.0.1:{}", upper.nodes[0].http)]).await;
    for name in ["private", "limited"] {
        assert_text(&lower, &format!("/{name}"), name).await;
    }
    upper.until_converged().await;
    gate.answer("private", 403);
    upper.nodes[0].ask(&["update", "private", "--wait"]).await.unwrap_err();
    let bridged = reload(upper.nodes[1].http, "/private").await;
    assert_eq!((bridged.text().as_str(), bridged.header("x-datad-validation")), ("private", "denied"));
    gate.answer("limited", 429);
    assert_eq!(reload(upper.nodes[0].http, "/limited").await.text(), "limited");

    gate.answer("", 500);
    if restart_later(&mut upper, AFTER_GRACE).await {
        assert_status(&upper, "/private", 403).await;
        assert_text(&upper, "/limited", "limited").await;
        assert_eq!(reload(lower.nodes[0].http, "/private").await.status, 403, "it starts no grace period of its own");
        assert_status(&lower, "/private", 403).await;
    }
}

#[tokio::test]
async fn a_mass_loss_is_bridged_for_the_grace_period_and_then_no_longer_hides_a_removal() {
    let nightlies = ["nightly/1", "nightly/2", "nightly/3", "nightly/4"];
    let upstream = files_at(&[&nightlies[..], &["a", "b"]].concat()).await;
    let mut cluster = Cluster::start(1, CONFIG, &["--files", &upstream.files_url()]).await;
    for name in nightlies.iter().chain(&["a", "b"]) {
        assert_text(&cluster, &format!("/{name}"), name).await;
    }
    cluster.until_stored().await;
    nightlies.iter().for_each(|name| upstream.remove_file(name));
    let bridged = reload(cluster.nodes[0].http, "/nightly/1").await;
    assert_eq!((bridged.text().as_str(), bridged.header("x-datad-validation")), ("nightly/1", "deleted"));
    eventually("the others are known too", async || {
        cluster.nodes[0].ask(&["keys", "--deleted"]).await.unwrap().matches("nightly/").count() == nightlies.len()
    })
    .await;
    if restart_later(&mut cluster, AFTER_GRACE).await {
        upstream.remove_file("a");
        for name in ["a", "nightly/1", "nightly/4"] {
            assert_status(&cluster, &format!("/{name}"), 404).await;
        }
        assert_text(&cluster, "/b", "b").await;
    }
}
