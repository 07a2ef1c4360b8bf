//! The optional fallback of npm and PyPI: an index that [leads resolvers](super::steering) to held versions.

use async_trait::async_trait;
use http::HeaderMap;

use super::{
    steering::{Held, avoided},
    view::{View, Viewer},
};
use crate::{
    provider::{Body, expiry::Lifetime},
    providers::mirror::{
        exchange::{Reply, copy_freshness},
        outage::{
            decide::Kind,
            driver::{Better, Fallback},
        },
        releases::Refusal,
        site::Site,
    },
};

pub(super) struct Steered<'a> {
    viewer: Viewer<'a>,
    freshness: HeaderMap,
    view: Option<View<'a>>,
}

impl<'a> Steered<'a> {
    pub(super) fn new(viewer: Viewer<'a>, current: &HeaderMap) -> Self {
        let mut freshness = HeaderMap::new();
        copy_freshness(current, &mut freshness);
        Self { viewer, freshness, view: None }
    }
}

#[async_trait]
impl Fallback<Body> for Steered<'_> {
    fn kind(&self) -> Kind {
        Kind::Steered
    }

    fn index(&self) -> Option<&HeaderMap> {
        Some(&self.freshness)
    }

    fn is_for_content(&self) -> bool {
        false
    }

    async fn search(&mut self) -> Option<Better> {
        let exchange = self.viewer.exchange;
        let package = self.viewer.policy.name.package;
        let view = self.view.insert(self.viewer.open(Some(Lifetime::Forever)).await.ok()?);
        let allowed = view.releases.iter().filter(|release| !view.refused.contains_key(&release.file));
        let allowed = Vec::from_iter(allowed.map(|it| (it, held(exchange.site, &format!("{package}/{}", it.file)))));
        let mut missing = Vec::new();
        for release in avoided(&allowed) {
            view.refused.insert(release.file.clone(), Refusal::NotHeld);
            for suffix in ["", METADATA] {
                missing.extend(exchange.site.key(&format!("{package}/{}{suffix}", release.file)));
            }
        }
        Some(Better { missing: Some(exchange.to_probe(&missing)?) })
    }

    async fn serve(&mut self) -> Option<Reply> {
        let mut response = self.viewer.render(self.view.take()?).await.ok()?;
        copy_freshness(&self.freshness, response.headers_mut());
        Some(Ok(response))
    }
}

/// The ending of a wheel's metadata (PEP 658).
const METADATA: &str = ".metadata";

fn held(site: &Site, path: &str) -> Held {
    if site.holds(path) {
        Held::File
    } else if site.holds(&[path, METADATA].concat()) {
        Held::Metadata
    } else {
        Held::Nothing
    }
}
