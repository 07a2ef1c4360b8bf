//! A response belongs to the key that was requested, whatever the path.

use datad_gossip::provider::empty;
use futures::future::join_all;
use http::Request;
use http_body_util::BodyExt;
use tower::ServiceExt;

use crate::common::{Cluster, key, quick};

#[tokio::test]
async fn keys_that_are_requested_with_the_same_path_get_their_own_data() {
    let cluster = Cluster::with_config(3, quick()).await;
    let client = cluster.any();
    let names: Vec<String> = (0..50).map(|number| format!("user/{number}")).collect();
    let check = async |name: &String| {
        let request = Request::get("/").body(empty()).unwrap();
        let response = client.transport_for_key(key(name)).oneshot(request).await.unwrap();
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), name);
    };
    for name in &names {
        cluster.upstream.put(name, name);
        check(name).await;
    }
    for name in &names {
        cluster.until_replicated(name, 2).await;
    }
    join_all(names.iter().map(&check)).await;
    for name in &names {
        check(name).await;
    }
}
