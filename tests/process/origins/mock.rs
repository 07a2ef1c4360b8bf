//! An HTTP server whose responses a test scripts.

use std::sync::{Arc, Mutex};

use axum::{Router, body::Body, response::Response};
use bytes::Bytes;
use http::{Request, request::Parts};
use http_body_util::Full;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::harness::{Upstream, send};

pub(crate) struct Mock {
    pub(crate) url: String,
    pub(crate) router: Router,
    requests: Arc<Mutex<Vec<Received>>>,
    _server: AbortOnDropHandle<()>,
}

#[derive(Clone)]
pub(crate) struct Received {
    pub(crate) head: Parts,
    pub(crate) body: Bytes,
}

impl Received {
    pub(crate) fn path(&self) -> &str {
        self.head.uri.path()
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        self.head.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }
}

impl Mock {
    /// Starts the server. Requests for which `script` returns `None` go to `fallback`, or get 404.
    pub(crate) async fn start(
        fallback: Option<&Upstream>,
        script: impl Fn(&Received) -> Option<Response> + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::<Mutex<Vec<Received>>>::default();
        let (log, port) = (requests.clone(), fallback.map(|upstream| upstream.address().port()));
        let script: Arc<Script> = Arc::new(script);
        let router = Router::new().fallback(move |head: Parts, body: Bytes| {
            let request = Received { head, body };
            log.lock().unwrap().push(request.clone());
            respond(script(&request), port, request)
        });
        Self {
            url,
            requests,
            router: router.clone(),
            _server: AbortOnDropHandle::new(tokio::spawn(serve(listener, router))),
        }
    }

    pub(crate) fn git_template(&self) -> String {
        format!("{}/git/{{key}}.git", self.url)
    }

    pub(crate) fn count(&self, filter: impl Fn(&Received) -> bool) -> usize {
        self.requests.lock().unwrap().iter().filter(|request| filter(request)).count()
    }
}

type Script = dyn Fn(&Received) -> Option<Response> + Send + Sync;

pub(crate) fn response(status: u16, headers: &[(&str, &str)], body: impl Into<Body>) -> Response {
    let builder = headers
        .iter()
        .fold(Response::builder().status(status), |builder, (name, value)| builder.header(*name, value.as_bytes()));
    builder.body(body.into()).unwrap()
}

async fn serve(listener: TcpListener, router: Router) {
    axum::serve(listener, router).await.unwrap();
}

async fn respond(scripted: Option<Response>, fallback: Option<u16>, request: Received) -> Response {
    let (None, Some(port)) = (&scripted, fallback) else { return scripted.unwrap_or_else(|| response(404, &[], "")) };
    let forwarded = send(port, Request::from_parts(request.head, Full::new(request.body))).await.unwrap();
    response(forwarded.status.as_u16(), &[("content-type", forwarded.header("content-type"))], forwarded.body.clone())
}
