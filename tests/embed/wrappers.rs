//! A wrapper needs only the required methods and `inner`.

use std::sync::Arc;

use datad_gossip::{
    key::{Key, KeyError},
    provider::{
        Body, BoxStream, Bytes, Freshness, MissPolicy, Provider, ProviderError, ServeError, UpdateContext, UpdateError,
        async_trait, empty,
    },
    providers::{
        Files, FilesConfig, Git, GitConfig,
        mirror::{Mirror, MirrorConfig, MirrorKind},
    },
    testing::{Cluster, provider_suite},
};
use http::{Request, Response, request::Parts};
use http_body_util::BodyExt;
use tower::ServiceExt;

use crate::provider_suite::git;

macro_rules! wrapper {
    ($name:ident { $($more:item)* }) => {
        pub(crate) struct $name(pub(crate) Arc<dyn Provider>);

        #[async_trait]
        impl Provider for $name {
            async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
                self.0.has(key).await
            }
            fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
                self.0.keys()
            }
            async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
                self.0.update(key, context).await
            }
            async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
                self.0.remove(key).await
            }
            async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
                self.0.serve(key, request).await
            }
            $($more)*
        }
    };
}

wrapper!(Hiding {});
wrapper!(Minimal {
    fn inner(&self) -> Option<&dyn Provider> {
        Some(&*self.0)
    }
});
wrapper!(Overriding {
    fn inner(&self) -> Option<&dyn Provider> {
        Some(&*self.0)
    }
    fn key_of(&self, _: &str) -> Result<Key, KeyError> {
        Key::new("own/key")
    }
    fn parent_of(&self, _: &Key) -> Option<Key> {
        Key::new("own").ok()
    }
    fn miss_policy(&self, _: &Key, _: &Parts, _: &[u8]) -> MissPolicy {
        MissPolicy::Begin
    }
});

#[tokio::test]
async fn a_wrapper_inherits_all_that_it_does_not_override_and_that_passes_its_serve() {
    let (folder, origin) = (tempfile::tempdir().unwrap(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let files = FilesConfig::new(format!("http://{}", origin.local_addr().unwrap()), folder.path());
    let mirror = Arc::new(Mirror::open(MirrorConfig::new(MirrorKind::Files, files)).unwrap());
    let (request, ()) = Request::get("/files/a?b=1").body(()).unwrap().into_parts();
    let (key, minimal) = (mirror.key_of_request(&request.uri).unwrap(), Minimal(mirror.clone()));
    assert_eq!(minimal.key_of_request(&request.uri).unwrap(), key);
    assert_eq!((minimal.acl_key(&key), minimal.sources()), (mirror.acl_key(&key), mirror.sources()));
    assert!(minimal.mount_of(&key).is_some() && minimal.block_source(&key).is_some());
    assert!(mirror.is_cacheable(&request) && !minimal.is_cacheable(&request));
    assert!(minimal.head_from_origin(&key, &request).await.unwrap().is_none());

    let nested = Minimal(Arc::new(Overriding(mirror)));
    assert_eq!(nested.key_of_request(&request.uri).unwrap().as_str(), "own/key");
    assert_eq!(nested.acl_key(&key).as_str(), "own");
    assert_eq!(nested.miss_policy(&key, &request, &[]), MissPolicy::Begin);
}

fn listing(key: &Key) -> Request<Body> {
    Request::get(format!("/{key}/info/refs?service=git-upload-pack")).body(empty()).unwrap()
}

/// Returns whether the wrapper validates listings, and whether it passes the suite.
async fn wrap_git<P: Provider>(wrap: fn(Arc<dyn Provider>) -> P) -> (bool, bool) {
    let (origin, key) = (tempfile::tempdir().unwrap(), Key::new("one").unwrap());
    git(origin.path(), &["init", "-q", "one"]);
    git(&origin.path().join("one"), &["commit", "-q", "--allow-empty", "-m", "one"]);
    let template = format!("file://{}/{{key}}", origin.path().display());
    let open = move |folder| wrap(Arc::new(Git::open(GitConfig::new(template.clone(), folder)).unwrap()));
    let freshness = open(origin.path().join("data")).freshness(&key, &listing(&key).into_parts().0, &[]);
    let suite = provider_suite(move |folder| std::future::ready(open(folder))).keys(["one"]).request(listing);
    (freshness != Freshness::Any, suite.volatile().check().await.is_ok())
}

#[tokio::test]
async fn a_minimal_wrapper_of_git_validates() {
    assert_eq!(wrap_git(Minimal).await, (true, true));
}

#[tokio::test]
async fn a_wrapper_of_git_without_inner_fails_the_suite() {
    assert_eq!(wrap_git(Hiding).await, (false, false));
}

/// Returns the content of the file `a`, through a node whose provider wraps a directory.
async fn read_through(wrap: fn(Arc<dyn Provider>) -> Arc<dyn Provider>) -> Result<Bytes, String> {
    let origin = tempfile::tempdir().unwrap();
    let data = tempfile::tempdir().unwrap();
    std::fs::write(origin.path().join("a"), "content").unwrap();
    let files = Files::open(FilesConfig::new(origin.path().to_str().unwrap(), data.path())).unwrap();
    let provider = wrap(Arc::new(files));
    let cluster = Cluster::start(1, move |_, node| node.provider(provider.clone())).await.unwrap();
    let response = cluster.client(0).transport().oneshot(Request::get("/a").body(empty()).unwrap()).await;
    Ok(response.map_err(|error| error.to_string())?.into_body().collect().await.unwrap().to_bytes())
}

#[tokio::test]
async fn a_node_stores_no_copy_that_a_wrapper_would_keep_it_from_checking() {
    assert_eq!(read_through(|files| Arc::new(Minimal(files))).await.unwrap(), "content");
    let error = read_through(|files| Arc::new(Hiding(files))).await.unwrap_err();
    assert!(error.contains("Provider::inner"), "{error}");
    let nested = read_through(|files| Arc::new(Minimal(Arc::new(Hiding(files))))).await.unwrap_err();
    assert!(nested.contains("Provider::inner"), "{nested}");
}

#[tokio::test]
async fn a_node_stores_no_copy_of_a_hidden_mirror() {
    let data = tempfile::tempdir().unwrap();
    let config = MirrorConfig::new(MirrorKind::Npm, FilesConfig::new("http://127.0.0.1:1", data.path()));
    let provider = Arc::new(Hiding(Arc::new(Mirror::open(config).unwrap())));
    let key = provider.0.key_of_request(&"/npm/a".parse().unwrap()).unwrap();
    let cluster = Cluster::start(1, move |_, node| node.provider(provider.clone())).await.unwrap();
    let error = cluster.client(0).update(&key).await.unwrap_err().to_string();
    assert!(error.contains("Provider::inner"), "{error}");
}

#[tokio::test]
async fn the_plan_of_a_mirror_agrees_with_its_methods_and_yields_to_a_wrapper() {
    for (kind, paths) in [
        (MirrorKind::Npm, ["@a%2fb", "@a/b/-/b-1.0.0.tgz", "-/whoami", "-/v1/search?text=a"]),
        (MirrorKind::Pypi, ["simple/A_b/", "simple/", "packages/a/a-1.tar.gz", "../x"]),
        (MirrorKind::Oci, ["v2/", "v2/a/b/manifests/latest", "v2/a/tags/list?n=1", "v2/a/blobs/x"]),
        (MirrorKind::Files, ["a/b?c", "a/%62lock/9.e/0-1", "a/%2562lock/9.e/0-1", "a/%23accept=b"]),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let config = MirrorConfig::new(kind, FilesConfig::new("http://127.0.0.1:1", folder.path()));
        let mirror: Arc<dyn Provider> = Arc::new(Mirror::open(config).unwrap());
        for path in paths {
            let plan = |provider: &dyn Provider| {
                format!("{:?}", provider.request_plan(&format!("/{kind}/{path}").parse().unwrap()))
            };
            assert_eq!(plan(&*mirror), plan(&Minimal(mirror.clone())), "{kind}/{path}");
            assert!(plan(&Overriding(mirror.clone())).contains("own/key"));
        }
    }
}
