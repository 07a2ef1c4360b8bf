//! The state of one mirror that does not depend on its kind.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use arc_swap::ArcSwapOption;
use http::{HeaderMap, HeaderValue, Request};
use percent_encoding::utf8_percent_encode;
use tokio::sync::Semaphore;
use url::Url;

use super::{config::MirrorConfig, escape::IN_PATH, resource::Resource, rules::CacheRule};
use crate::{
    key::{Key, KeyError},
    provider::{Body, Cluster, empty, header_names::MAX_AGE},
    providers::origin::{client::OriginHttp, tokens::TokenClient},
};

/// Bounds the CPU time and the memory that rewriting takes.
const REWRITES_MAX: usize = 2;

pub(super) struct Site {
    /// `NAME/`, or empty.
    pub(super) prefix: String,
    pub(super) client: TokenClient,
    pub(super) rules: Vec<CacheRule>,
    pub(super) public_url: Option<Url>,
    pub(super) cluster: ArcSwapOption<Arc<dyn Cluster>>,
    pub(super) rewrites: Arc<Semaphore>,
}

impl Site {
    pub(super) fn new(config: &MirrorConfig, http: OriginHttp) -> Self {
        Self {
            prefix: config.name.as_ref().map(|name| format!("{name}/")).unwrap_or_default(),
            client: TokenClient::new(http),
            rules: config.rules.clone(),
            public_url: config.public_url.clone(),
            cluster: ArcSwapOption::empty(),
            rewrites: Semaphore::new(REWRITES_MAX).into(),
        }
    }

    pub(super) fn name(&self) -> &str {
        self.prefix.trim_end_matches('/')
    }

    /// Returns the origin's scheme and host, for messages. Its path may contain a token.
    pub(super) fn origin(&self) -> &str {
        &self.client.http.origin[..url::Position::BeforePath]
    }

    /// Returns the node, once it has started.
    pub(super) fn cluster(&self) -> Option<Arc<dyn Cluster>> {
        self.cluster.load().as_deref().cloned()
    }

    pub(super) fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.cluster().map_or(0, |cluster| cluster.unix_ms()))
    }

    pub(super) fn key(&self, resource: &str) -> Result<Key, KeyError> {
        Key::new([&self.prefix, resource].concat())
    }

    pub(super) fn resource<'k>(&self, key: &'k Key) -> Resource<'k> {
        Resource::parse(key.as_str().strip_prefix(&self.prefix).unwrap_or_default())
    }
}

/// Returns a key without its query and headers.
pub(super) fn base_name(key: &Key) -> &str {
    Resource::parse(key.as_str()).path
}

/// Builds a GET for the holders of `key`. Members of earlier releases need the key in its path.
pub(super) fn request_for(key: &Key) -> Request<Body> {
    let mut path = String::with_capacity(key.as_str().len() + 1);
    path.push('/');
    path.extend(utf8_percent_encode(key.as_str(), IN_PATH));
    let mut request = Request::new(empty());
    *request.uri_mut() = path.try_into().expect("the path is percent-encoded");
    *request.headers_mut() = HeaderMap::with_capacity(4);
    request.headers_mut().insert(MAX_AGE, HeaderValue::from_static("any"));
    request
}
