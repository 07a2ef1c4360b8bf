//! A provider with only the five required methods, whose holder is down during an update.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use datad_gossip::{
    key::Key,
    provider::{Provider, UpdateError, empty},
    providers::Memory,
    testing::Cluster,
};
use http_body_util::BodyExt;

use crate::{common::eventually, counter::patient, wrappers::Hiding};

#[tokio::test]
async fn a_holder_catches_up_even_if_the_origin_is_down_and_the_other_holder_has_restarted() {
    // Each fetch gets the next number. The third one fails.
    let fetches = Arc::new(AtomicU64::new(0));
    let disks = [(); 2].map(|()| {
        let fetches = fetches.clone();
        Memory::new(move |_| {
            std::future::ready(match fetches.fetch_add(1, SeqCst) + 1 {
                number @ ..=2 => Ok(number.to_string().into()),
                _ => Err(UpdateError::Unavailable("down".into())),
            })
        })
    });
    let returning = disks[1].clone();
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::with_config(2, patient(), move |number, node| {
        let node = node.provider(Arc::new(Hiding(Arc::new(disks[number].clone()))));
        if number == 0 { node.data_folder(folder.path()) } else { node }
    })
    .await
    .unwrap();
    let key = Key::new("k").unwrap();
    cluster.client(0).update(&key).await.unwrap();
    for _ in 0..2 {
        eventually("both hold it", || async { cluster.client(0).nodes_for_key(&key).len() == 2 }).await;
        cluster.restart(1).await.unwrap();
    }
    assert_eq!(fetches.load(SeqCst), 1, "an ordinary restart fetches nothing");
    cluster.stop(1).await;
    cluster.client(0).update(&key).await.unwrap();
    cluster.restart(0).await.unwrap();
    cluster.restart(1).await.unwrap();
    eventually("it has the update", || async {
        let response = returning.serve(&key, http::Request::get("/k").body(empty()).unwrap()).await.unwrap();
        response.into_body().collect().await.unwrap().to_bytes() == "2"
    })
    .await;
}
