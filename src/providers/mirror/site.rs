//! The state of one mirror that does not depend on its kind.

use std::{
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, SystemTime},
};

use arc_swap::ArcSwapOption;
use http::{HeaderMap, Method, Request, StatusCode};
use percent_encoding::utf8_percent_encode;
use quick_cache::sync::Cache;
use sha2::{Digest, Sha256};
use tokio::time::Instant;
use url::Url;

use super::{
    answers::Answers,
    choices::Choices,
    config::{IndexFallback, MirrorConfig},
    escape::{IN_PATH, to_url},
    history::Substitute,
    resource::Resource,
    rules::{CacheRule, Lifetime},
    spool::Spooler,
};
use crate::{
    fs::Durable,
    key::{Key, KeyError},
    provider::{
        Answer, Block, Body, Cluster, HEADER, Report, Setting, StalePolicy, empty, expiry::ANY_AGE,
        header_names::MAX_AGE,
    },
    providers::origin::{client::OriginHttp, identity, tokens::TokenClient},
};

/// Stands in a key for a query that does not fit, such as a long cursor. Such a request is passed through.
pub(super) const TOO_LONG: &str = "!long";
const CACHE_ENTRIES: usize = 1_024;
/// Each has the size of an index.
const SUBSTITUTES_MAX: usize = 32;

pub(super) struct Site {
    /// `NAME/`, or empty.
    pub(super) prefix: String,
    pub(super) client: TokenClient,
    pub(super) rules: Vec<CacheRule>,
    pub(super) fallback: IndexFallback,
    pub(super) stale: StalePolicy,
    /// Whether the origin is a cluster, by its latest answer. `None` until this node has had one.
    pub(super) is_tier: Mutex<Option<bool>>,
    pub(super) public_url: Option<Url>,
    pub(super) cluster: ArcSwapOption<Arc<dyn Cluster>>,
    pub(super) spooler: Spooler,
    /// Identifies the origin's URL in stored answers and removals.
    pub(super) fingerprint: String,
    /// Which of an index's two possible URLs the origin has turned out to serve.
    pub(super) has_other_layout: Arc<OnceLock<bool>>,
    /// The signed URL that the origin redirects each split file to, if any.
    pub(super) signed_urls: Cache<Key, Option<Url>>,
    /// For each package, the last immutable key that could not be served, and when.
    pub(super) failures: Cache<Key, (Key, Instant)>,
    /// The target of each pointer for an outage, and the substitute of each index.
    pub(super) targets: Choices<String>,
    pub(super) substitutes: Choices<Option<Substitute>>,
    /// For each checksum log, the size up to which its held tiles have been extended.
    pub(super) logs: Cache<String, u64>,
    answers: Arc<Answers>,
}

impl Site {
    pub(super) fn new(config: &MirrorConfig, http: OriginHttp, durable: Durable) -> Self {
        Self {
            fingerprint: identity::fingerprint(&http.origin),
            has_other_layout: Arc::default(),
            logs: Cache::new(CACHE_ENTRIES),
            signed_urls: Cache::new(CACHE_ENTRIES),
            failures: Cache::new(CACHE_ENTRIES),
            targets: Choices::new(CACHE_ENTRIES),
            substitutes: Choices::new(SUBSTITUTES_MAX),
            answers: Answers::open(durable, &config.files.data).into(),
            prefix: config.name.as_ref().map(|name| format!("{name}/")).unwrap_or_default(),
            client: TokenClient::new(http),
            rules: config.rules.clone(),
            fallback: config.fallback,
            stale: config.stale,
            is_tier: Mutex::default(),
            public_url: config.public_url.clone(),
            cluster: ArcSwapOption::empty(),
            spooler: Spooler::default(),
        }
    }

    pub(super) fn name(&self) -> &str {
        self.prefix.trim_end_matches('/')
    }

    /// Returns the origin's scheme and host, for messages. Its path may contain a token.
    pub(super) fn origin(&self) -> &str {
        &self.client.http.origin[..url::Position::BeforePath]
    }

    /// Returns the URL of a key-encoded path below the origin.
    pub(super) fn url(&self, path: &str) -> Url {
        let mut url = self.client.http.origin.clone();
        url.set_path(&format!("{}/{}", url.path().trim_end_matches('/'), to_url(path)));
        url.set_query(None);
        url.set_fragment(None);
        url
    }

    /// Returns the node, once it has started.
    pub(super) fn cluster(&self) -> Option<Arc<dyn Cluster>> {
        self.cluster.load().as_deref().cloned()
    }

    /// Returns whether a member still uses the origin with this fingerprint. Otherwise its answers are void.
    pub(super) fn is_in_use(&self, fingerprint: &str) -> bool {
        fingerprint == self.fingerprint
            || self.cluster().is_some_and(|cluster| cluster.has(Setting::OtherOrigin(fingerprint)))
    }

    pub(super) fn recall_here(&self, key: &Key) -> Option<Answer> {
        self.answers.get(key).filter(|answer| self.is_in_use(&answer.origin))
    }

    /// Returns the origin's last answer for a key without a copy.
    pub(super) async fn recall(&self, key: &Key) -> Option<Answer> {
        match self.recall_here(key) {
            None => self.cluster()?.recall(key).await,
            own => own,
        }
    }

    /// Returns whether that is a change.
    pub(super) fn remember_here(&self, key: &Key, answer: Option<Answer>) -> bool {
        let cluster = self.cluster().filter(|_| self.answers.set(key, answer));
        cluster.inspect(|cluster| cluster.spawn(Box::pin(self.answers.clone().flush()))).is_some()
    }

    /// Stores and replicates a status and its reason. `None` stands for content.
    pub(super) fn remember(&self, key: &Key, answer: Option<(StatusCode, String)>) {
        let answer =
            answer.map(|(status, reason)| Answer { status: status.into(), reason, origin: self.fingerprint.clone() });
        if (self.remember_here(key, answer.clone()) || answer.is_some())
            && let Some(cluster) = self.cluster()
        {
            cluster.report(key, Report::Answered(answer));
        }
    }

    /// Fetches files in the background, each from the first of its paths that works.
    pub(super) fn prefetch(&self, files: Vec<Vec<String>>) {
        for paths in files {
            let Some(cluster) = self.cluster() else { return };
            let keys = Vec::from_iter(paths.iter().filter_map(|path| self.key(path).ok()));
            cluster.clone().spawn(Box::pin(async move {
                for key in keys {
                    if cluster.is_held_or_fetching(&key) || cluster.request(&key, request_for(&key)).await.is_ok() {
                        break;
                    }
                }
            }));
        }
    }

    /// Checks the held variants of an index that has just changed, in the background. Otherwise an outage could give their clients a
    /// release whose withdrawal the cluster has seen.
    pub(super) fn check_other_variants(&self, changed: &Key) {
        /// The maximum age for these checks. It skips a variant that was just checked, such as the one that has triggered this change.
        const JUST_CHECKED: Lifetime = Lifetime::Fixed(Duration::from_secs(1));
        let Some(cluster) = self.cluster() else { return };
        let changed = changed.clone();
        cluster.clone().spawn(Box::pin(async move {
            let index = base_name(&changed);
            let mut variants = cluster.held_keys(&[index, HEADER].concat()).await;
            variants.extend(Key::new(index).ok().filter(|key| cluster.is_held(key)));
            for key in variants.iter().filter(|key| **key != changed && Block::parse(key).is_none()) {
                let mut request = request_for(key);
                *request.method_mut() = Method::HEAD;
                request.extensions_mut().insert(JUST_CHECKED);
                let _ = cluster.request(key, request).await;
            }
        }));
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

pub(super) fn short_hash(text: &(impl AsRef<[u8]> + ?Sized)) -> String {
    hex::encode(&Sha256::digest(text)[..16])
}

/// Returns a key without its query and headers.
pub(super) fn base_name(key: &Key) -> &str {
    Resource::parse(key.as_str()).path
}

/// Builds a GET for the holders of `key`.
pub(super) fn request_for(key: &Key) -> Request<Body> {
    let mut path = String::with_capacity(key.as_str().len() + 1);
    path.push('/');
    path.extend(utf8_percent_encode(key.as_str(), IN_PATH));
    let mut request = Request::new(empty());
    *request.uri_mut() = path.try_into().expect("the path is percent-encoded");
    *request.headers_mut() = HeaderMap::with_capacity(4);
    request.headers_mut().insert(MAX_AGE, ANY_AGE);
    request
}
