//! Maven repositories. Releases and timestamped snapshots are immutable.
//!
//! The checksum files of a mutable file are computed from the cached copy, so they always change together.

use async_trait::async_trait;
use futures::TryStreamExt;
use http::StatusCode;
use http_body_util::BodyExt;
use quick_xml::{Reader, events::Event};

use crate::{
    provider::digest::Hasher,
    providers::{
        mirror::{
            exchange::{Exchange, Reply, copy_freshness},
            format::Format,
            preset::{INDEX, Preset, file_name, segments},
            rules::Lifetime,
        },
        parts::plain,
    },
};

pub(super) struct Maven;

#[async_trait]
impl Preset for Maven {
    fn lifetime(&self, path: &str) -> Lifetime {
        let [_, .., artifact, version, file] = segments(path)[..] else { return INDEX };
        let is_artifact = file.starts_with(&format!("{artifact}-{}", version.trim_end_matches("SNAPSHOT")));
        if is_artifact && !file.contains("SNAPSHOT") { Lifetime::Forever } else { INDEX }
    }

    /// The folder of an artifact, above its versions.
    fn family<'p>(&self, path: &'p str) -> &'p str {
        let is_in_version = self.lifetime(path) == Lifetime::Forever || path.contains("-SNAPSHOT/");
        path.rsplitn(2 + usize::from(is_in_version), '/').last().unwrap_or(path)
    }

    fn format(&self, path: &str) -> Format {
        if file_name(path) == "maven-metadata.xml" { Format::Text(check_metadata) } else { Format::by_extension(path) }
    }

    async fn respond(&self, exchange: &Exchange<'_>) -> Reply {
        let checksum = exchange.path.rsplit_once('.').filter(|(file, _)| self.lifetime(file) != Lifetime::Forever);
        let Some((file, mut hasher)) = checksum.and_then(|(file, suffix)| Some((file, Hasher::new(suffix)?))) else {
            return exchange.serve(exchange.key).await;
        };
        let key = exchange.site.key(file)?;
        let (head, content) = exchange.whole(&key, exchange.policy.lifetime(&key)).await?.into_parts();
        let mut chunks = content.into_data_stream();
        while let Some(chunk) = chunks.try_next().await.map_err(|error| exchange.failure(error))? {
            hasher.update(&chunk);
        }
        let mut response = plain(StatusCode::OK, hasher.finish());
        copy_freshness(&head.headers, response.headers_mut());
        *response.extensions_mut() = head.extensions;
        Ok(response)
    }
}

/// Checks that the root element is a complete `metadata`.
fn check_metadata(text: &str) -> Result<(), String> {
    let mut reader = Reader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    loop {
        match reader.read_event() {
            Ok(Event::Start(root)) if root.local_name().as_ref() == "metadata" => {
                return reader.read_to_end(root.name()).map(drop).map_err(|_| "malformed XML".to_owned());
            }
            Ok(Event::Start(_) | Event::Eof) | Err(_) => {
                return Err("it is not XML with the root `metadata`".to_owned());
            }
            Ok(_) => {}
        }
    }
}
