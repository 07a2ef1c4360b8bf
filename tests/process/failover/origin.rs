//! One node whose connections to the origin are reset.

use std::{net::SocketAddr, sync::Arc};

use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    super::harness::{Checkout, Cluster, QUICK, Upstream, eventually},
    cloned, repositories,
};

/// Forwards connections to `origin` while `is_up` is true.
async fn proxy(listener: TcpListener, origin: SocketAddr, is_up: Arc<watch::Sender<bool>>) {
    while let Ok((mut client, _)) = listener.accept().await {
        let mut is_up = is_up.subscribe();
        tokio::spawn(async move {
            let forward = async { copy_bidirectional(&mut client, &mut TcpStream::connect(origin).await?).await };
            tokio::select! {
                biased;
                _ = is_up.wait_for(|is_up| !is_up) => {}
                _ = forward => {}
            }
        });
    }
}

#[tokio::test]
async fn other_nodes_validate_update_and_fetch_for_one_without_the_origin() {
    let (upstream, listener) = (Upstream::start().await, TcpListener::bind("127.0.0.1:0").await.unwrap());
    let proxied = format!("http://{}/git/{{key}}.git", listener.local_addr().unwrap());
    let is_up = Arc::new(watch::Sender::new(true));
    let _proxy = AbortOnDropHandle::new(tokio::spawn(proxy(listener, upstream.address(), is_up.clone())));
    let direct = upstream.git_template();
    let cluster = Cluster::start_with(3, QUICK, &[], |node| {
        node.with("--git", if node.name == "n1" { &proxied } else { &direct })
    })
    .await;
    let (keys, n3) = (repositories(&cluster, &upstream, 4).await, &cluster.nodes[2]);
    let [held, cold, pinned, missing] = &keys[..] else { unreachable!() };
    let problems = async || n3.status().await.unwrap()["origin_problems"].as_array().cloned().unwrap_or_default();

    // A verdict of the origin does not fail over.
    std::fs::remove_dir_all(upstream.bare(missing)).unwrap();
    assert!(Checkout::clone(n3.http, &format!("/{missing}"), &[]).await.is_err());
    assert!(!cluster.nodes[0].log().contains("failing over"));

    is_up.send_replace(false);
    upstream.commit(held, &[("file", b"second")]).await;
    assert_eq!(cloned(&cluster, held).await, "second");
    cluster.until_held(held, 2).await;
    n3.ask(&["update", held]).await.unwrap();
    assert_eq!(cloned(&cluster, cold).await, "first");
    assert_eq!(upstream.packs(cold), 1);
    n3.ask(&["pin", pinned, "--replicas", "1"]).await.unwrap();
    eventually("n1 has copied the pinned key", async || n3.ready_holders(pinned).await.contains(&"n1".into())).await;
    eventually(
        "only n1 is blamed",
        async || matches!(&problems().await[..], [one] if one["node"] == "n1" && one["kind"] == "unreachable"),
    )
    .await;

    is_up.send_replace(true);
    assert_eq!(cloned(&cluster, held).await, "second");
    eventually("n1 has recovered", async || problems().await.is_empty()).await;
}
