//! Listings of a gated model.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use http::Request;
use http_body_util::Full;
use serde_json::json;

use super::nodes::Nodes;
use crate::packages::{
    Entry,
    mock::{Mock, response},
};

#[tokio::test(start_paused = true)]
async fn only_listings_with_masked_hashes_expire() {
    let access = Arc::new(AtomicBool::new(false));
    let granted = access.clone();
    let hub = Mock::start(None, move |_| {
        let oid = if granted.load(SeqCst) { "b" } else { "*" }.repeat(64);
        Some(response(200, &[], json!([{ "type": "file", "path": "a", "lfs": { "oid": oid } }]).to_string()))
    })
    .await;
    let cluster = Nodes::start(1, &hub.router, "hf=URL").await;
    let assert_lists = async |letter: &str| {
        for (method, section, form) in
            [("GET", "tree", ""), ("POST", "paths-info", "paths=a"), ("POST", "paths-info", "paths=b&paths=c")]
        {
            let request =
                Request::builder().method(method).uri(format!("/hf/api/models/o/m/{section}/{}", "a".repeat(40)));
            let request = request.header("cache-control", "no-cache").body(Full::from(form)).unwrap();
            let listing = cluster.nodes[0].send(request).await;
            assert!(listing.text().contains(&letter.repeat(64)), "{section} {form}: {}", listing.text());
            assert!(letter != "*" || !listing.header("cache-control").contains("immutable"));
        }
        cluster.until_stored().await;
    };
    assert_lists("*").await;
    access.store(true, SeqCst);
    assert_lists("b").await;
    let requests = hub.count(|_| true);
    assert_lists("b").await;
    assert_eq!(hub.count(|_| true), requests);
}
