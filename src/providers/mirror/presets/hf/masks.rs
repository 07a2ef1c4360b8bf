//! The hub masks the hashes of a gated model until access is granted. Such a listing expires, although it names a commit.

use http::Response;

use crate::{
    key::Key,
    provider::MountError,
    providers::mirror::{
        exchange::{Exchange, Reply, copy_freshness},
        preset::INDEX,
        rules::Lifetime,
    },
};

pub(super) fn is_masked(listing: &str) -> bool {
    listing.contains("\"********")
}

/// Reads a listing, and validates it if it is masked and has expired.
pub(super) async fn read(exchange: &Exchange<'_>, key: &Key) -> Result<Response<String>, MountError> {
    let lifetime = exchange.policy.lifetime(key);
    let listing = exchange.text(key, lifetime).await?;
    if lifetime == Lifetime::Forever && is_masked(listing.body()) {
        exchange.text(key, INDEX).await
    } else {
        Ok(listing)
    }
}

/// Serves the requested listing of a commit.
pub(super) async fn serve(exchange: &Exchange<'_>) -> Reply {
    let response = exchange.serve_document().await?;
    if !exchange.text(exchange.key, Lifetime::Forever).await.is_ok_and(|listing| is_masked(listing.body())) {
        return Ok(response);
    }
    drop(response);
    let (current, _) = exchange.whole(exchange.key, INDEX).await?.into_parts();
    let mut response = exchange.serve_document().await?;
    copy_freshness(&current.headers, response.headers_mut());
    Ok(response)
}
