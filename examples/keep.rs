//! Memoizes a slow function. Each result is computed once per cluster, stored on two nodes, and survives restarts.
//!
//! ```sh
//! cargo run --no-default-features --features files --example keep -- 600851475143 9007199254740991 600851475143
//! ```

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use datad_gossip::{
    Client, ClusterKey, Credentials, Node,
    config::{NodeConfig, Profile},
    key::Key,
    provider::{UpdateError, empty},
    providers::Files,
};
use http::Request;
use http_body_util::BodyExt;
use tower::ServiceExt;

/// Computes the prime factors of the number in the key.
pub(crate) async fn factors(key: Key) -> Result<Bytes, UpdateError> {
    let mut rest: u64 = key.as_str().parse().map_err(|_| UpdateError::NotFound)?;
    let found = tokio::task::spawn_blocking(move || {
        let (mut found, mut factor) = (Vec::new(), 2);
        while factor * factor <= rest {
            if rest.is_multiple_of(factor) {
                found.push(factor.to_string());
                rest /= factor;
            } else {
                factor += 1;
            }
        }
        found.push(rest.to_string());
        found.join(" ")
    });
    Ok(found.await.map_err(|error| UpdateError::Failed(error.to_string()))?.into())
}

pub(crate) async fn start(name: &str, folder: &Path, secret: &ClusterKey, seeds: Vec<String>) -> anyhow::Result<Node> {
    let config =
        NodeConfig { listen: "127.0.0.1:0".parse()?, seeds, profile: Profile::local(), ..NodeConfig::default() };
    let builder = Node::builder(name.parse()?).config(config).credentials(Credentials::ClusterKey(secret.clone()));
    let results = Files::keep(factors, folder.join(name).join("results"))?;
    Ok(builder.data_folder(folder.join(name).join("node")).provider(Arc::new(results)).start().await?)
}

pub(crate) async fn ask(client: &Client, number: &str) -> anyhow::Result<String> {
    let request = Request::get(format!("/{number}")).body(empty())?;
    let response = client.transport_for_key(Key::new(number)?).oneshot(request).await?;
    let bytes = response.into_body().collect().await?.to_bytes();
    Ok(String::from_utf8(bytes.to_vec())?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let (folder, secret) = (tempfile::tempdir()?, ClusterKey::generate());
    let first = start("node-1", folder.path(), &secret, Vec::new()).await?;
    let second = start("node-2", folder.path(), &secret, vec![first.address().to_string()]).await?;
    for number in std::env::args().skip(1) {
        println!("{number} = {}", ask(&second.client(), &number).await?.replace(' ', " x "));
    }
    first.shutdown().await;
    second.shutdown().await;
    Ok(())
}
