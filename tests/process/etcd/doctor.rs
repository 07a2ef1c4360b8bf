//! `doctor` before a node joins a cluster that etcd coordinates.

use crate::{
    alerts::faketime,
    doctor::{Settings, is_named},
    harness::{Cluster, QUICK, get, port},
};

#[tokio::test]
async fn a_visit_of_the_doctor_names_what_is_wrong_and_leaves_all_claims_as_they_are() {
    let source = tempfile::tempdir().unwrap();
    std::fs::write(source.path().join("a"), "a").unwrap();
    let cluster = Cluster::with_etcd(2, QUICK, &["--files", source.path().to_str().unwrap()]).await;
    get(cluster.nodes[0].http, "/a").await.unwrap();
    let holders = cluster.until_held("a", 2).await;
    let new = |name| Settings::of(&cluster, name).without("--seed").with("--etcd", cluster.etcd().url(0));
    let healthy = new("n3").doctor().await;
    assert_eq!(healthy.0, 0, "{}", healthy.1);

    let twin = new("n1").with("--data", cluster.folder().join("twin").display());
    is_named(twin.doctor().await, &["already called n1", "--name"]);
    is_named(new("n3").with("--etcd", format!("http://127.0.0.1:{}", port())).doctor().await, &["etcd at", "start it"]);
    if let Some(clock) = faketime() {
        let late = [format!("LD_PRELOAD={clock}"), "FAKETIME=-600s".into(), "FAKETIME_DONT_FAKE_MONOTONIC=1".into()];
        let wrapper: Vec<String> = ["env".to_owned()].into_iter().chain(late).collect();
        is_named(new("n3").doctor_by(&wrapper).await, &["the clock of n3 is", "s behind", "NTP"]);
    }
    assert_eq!(cluster.until_held("a", 2).await, holders);
}
