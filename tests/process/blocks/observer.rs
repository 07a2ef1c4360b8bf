//! An observer has no provider, so a holder assembles files for it.

use datad_gossip::{
    Client, ClusterKey, Credentials,
    config::{NodeConfig, Profile},
    key::{Key, NodeName},
    provider::empty,
};
use http::Request;
use http_body_util::BodyExt;
use tower::ServiceExt;

use super::{
    super::origins::mock::{Mock, response},
    Cluster, MIB, Origin, QUICK, cluster, until_stored,
};

async fn observer(cluster: &Cluster) -> Client {
    let secret = std::fs::read_to_string(cluster.folder().join("cluster.key")).unwrap();
    let credentials = Credentials::ClusterKey(ClusterKey::parse(secret.trim()).unwrap());
    let (listen, seeds) = ("127.0.0.1:0".parse().unwrap(), vec![format!("127.0.0.1:{}", cluster.nodes[0].port)]);
    let config = NodeConfig { listen, seeds, profile: Profile::local(), ..NodeConfig::default() };
    Client::join(NodeName::new("observer").unwrap(), credentials, config).await.unwrap()
}

#[tokio::test]
async fn an_observer_gets_the_file_instead_of_its_block_map() {
    // It joins through a seed, which a cluster on etcd does not have.
    if crate::harness::Coordination::selected().is_etcd() {
        return eprintln!("skipped: this observer needs a seed, which a cluster on etcd lacks");
    }
    let origin = Origin::start().await;
    let (cluster, content) = (cluster(1, &origin).await, origin.put("model", 5 * MIB));
    let client = observer(&cluster).await;

    let transport = client.transport_for_key(Key::new("model").unwrap());
    let response = transport.oneshot(Request::get("/model").body(empty()).unwrap()).await.unwrap();
    assert!(response.into_body().collect().await.unwrap().to_bytes() == content);
    until_stored(&cluster, "model", 5, 1).await;
}

#[tokio::test]
async fn an_observer_never_gets_the_stored_form_of_package_metadata() {
    if crate::harness::Coordination::selected().is_etcd() {
        return eprintln!("skipped: this observer needs a seed, which a cluster on etcd lacks");
    }
    let origin = Mock::start(None, |_| Some(response(200, &[], r#"{"versions":{}}"#))).await;
    let cluster = Cluster::start(1, QUICK, &["--mirror", &format!("npm={}", origin.url)]).await;
    let client = observer(&cluster).await;
    for _ in ["cold", "warm"] {
        let transport = client.transport_for_key(Key::new("npm/a").unwrap());
        assert_eq!(transport.oneshot(Request::get("/npm/a").body(empty()).unwrap()).await.unwrap().status(), 421);
    }
}
