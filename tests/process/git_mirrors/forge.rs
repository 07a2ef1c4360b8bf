//! A proxy in front of the test origin that counts connections and can substitute responses.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpListener, task::JoinSet};
use tokio_util::task::AbortOnDropHandle;

use crate::harness::{Upstream, send};

pub(super) struct Forge {
    pub(super) port: u16,
    state: Arc<Mutex<State>>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct State {
    connections: usize,
    is_legacy: bool,
    anonymous_response: Option<Response<Full<Bytes>>>,
}

impl Forge {
    pub(super) async fn start(upstream: &Upstream) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (port, origin) = (listener.local_addr().unwrap().port(), upstream.address().port());
        let state = Arc::new(Mutex::new(State::default()));
        let shared = state.clone();
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (stream, state) = (listener.accept().await.unwrap().0, shared.clone());
                state.lock().unwrap().connections += 1;
                let service = service_fn(move |request| respond(state.clone(), origin, request));
                connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        Self { port, state, _task: AbortOnDropHandle::new(task) }
    }

    pub(super) fn template(&self) -> String {
        format!("http://127.0.0.1:{}/git/{{key}}.git", self.port)
    }

    /// Speaks only protocol version 0, and drops the connection at a command of version 2.
    pub(super) fn downgrade(&self) {
        self.state.lock().unwrap().is_legacy = true;
    }

    pub(super) fn connections(&self) -> usize {
        self.state.lock().unwrap().connections
    }

    pub(super) fn admit_strangers(&self) {
        self.state.lock().unwrap().anonymous_response = None;
    }

    /// Sets the response to all requests without credentials.
    pub(super) fn show_strangers(&self, status: u16, headers: &[(&str, &str)], body: &'static str) {
        let head = headers.iter().fold(Response::builder(), |head, (name, value)| head.header(*name, *value));
        self.state.lock().unwrap().anonymous_response = Some(head.status(status).body(body.into()).unwrap());
    }
}

async fn respond(
    state: Arc<Mutex<State>>,
    origin: u16,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, String> {
    let (mut head, body) = request.into_parts();
    if state.lock().unwrap().is_legacy && head.headers.remove("git-protocol").is_some() && head.method == "POST" {
        return Err("unknown command".to_owned());
    }
    if head.uri.path() == "/welcome" {
        return Ok(Response::new("<html>Welcome</html>\n".into()));
    }
    let substitute = state.lock().unwrap().anonymous_response.clone();
    if let Some(response) = substitute.filter(|_| !head.headers.contains_key("authorization")) {
        return Ok(response);
    }
    let body = body.collect().await.map_err(|error| error.to_string())?.to_bytes();
    let forwarded = send(origin, Request::from_parts(head, Full::new(body))).await?;
    let mut response = Response::new(Full::new(forwarded.body));
    (*response.status_mut(), *response.headers_mut()) = (forwarded.status, forwarded.headers);
    Ok(response)
}
