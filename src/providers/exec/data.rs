//! Serves the program's data from its folder or its HTTP server.

use std::{
    convert::Infallible,
    future, io,
    path::{Component, Path, PathBuf},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use http::{Request, Response, StatusCode, Uri, header};
use hyper::body::Incoming;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioIo},
};
use percent_encoding::percent_decode_str;
use tokio::net::UnixStream;
use tower::{BoxError, Service, ServiceExt, service_fn, util::BoxCloneSyncService};
use tower_http::services::ServeDir;

use super::config::ExecError;
use crate::{
    fs::blocking,
    hop,
    key::Key,
    provider::{Body, ServeError, body, full},
};

/// The location of the data.
#[derive(Debug)]
pub(super) enum Data {
    /// A folder, with each key at its own path.
    Folder(PathBuf),
    /// An HTTP server, and the base of its URLs.
    Server { send: BoxCloneSyncService<Request<Body>, Response<Incoming>, BoxError>, base: String },
}

impl Data {
    /// Parses a data URL. Paths are relative to `folder`.
    pub(super) fn at(text: &str, folder: &Path) -> Result<Self, ExecError> {
        let wrong = || ExecError::DataUrl(text.to_owned());
        if let Some(socket) = text.strip_prefix("unix:") {
            let socket = folder.join(socket.strip_prefix("//").unwrap_or(socket));
            return Ok(Self::served(Socket(socket.into()), "http://localhost".to_owned()));
        }
        if !text.contains("://") {
            return Ok(Self::Folder(folder.join(text)));
        }
        let url: Uri = text.parse().map_err(|_| wrong())?;
        let is_plain = url.scheme_str() == Some("http") && url.query().is_none();
        let base = text.trim_end_matches('/').to_owned();
        if is_plain { Ok(Self::served(HttpConnector::new(), base)) } else { Err(wrong()) }
    }

    fn served<C>(way: C, base: String) -> Self
    where
        C: hyper_util::client::legacy::connect::Connect + Clone + Send + Sync + 'static,
    {
        let client = Client::builder(TokioExecutor::new()).build::<_, Body>(way);
        Self::Server { send: BoxCloneSyncService::new(client.map_err(BoxError::from)), base }
    }

    /// Responds to a request.
    ///
    /// # Errors
    /// This machine is short of resources, or the server does not respond.
    pub(super) async fn respond(&self, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        match self {
            Self::Folder(_) if is_hidden(request.uri()) => Ok(not_found()),
            Self::Folder(folder) => {
                let (leaves, response) =
                    tokio::join!(leaves_folder(folder, request.uri().clone()), serve_file(folder, request));
                Ok(if leaves? { outside() } else { response? })
            }
            Self::Server { send, base } => {
                let (mut parts, content) = request.into_parts();
                let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
                parts.uri = format!("{base}{path}")
                    .parse()
                    .map_err(|error: http::uri::InvalidUri| ServeError::Failed(error.into()))?;
                hop::strip(&mut parts.headers);
                parts.headers.remove(header::HOST);
                let sent = send.clone().oneshot(Request::from_parts(parts, content)).await;
                // The key is not damaged, and other holders can serve it in the meantime.
                let mut response =
                    sent.map_err(|error| ServeError::shortage(format!("request to {base} failed: {error}")))?;
                hop::strip(response.headers_mut());
                Ok(response.map(body))
            }
        }
    }
}

async fn serve_file(folder: &Path, request: Request<Body>) -> io::Result<Response<Body>> {
    // Without a fallback, a missing file is an error.
    let absent = service_fn(|_| future::ready(Ok::<_, Infallible>(not_found())));
    let mut files = ServeDir::new(folder).append_index_html_on_directories(false).fallback(absent);
    let mut response = files.try_call(request).await?;
    // It is made of the file's time and size, which do not prove that another holder has the same bytes.
    response.headers_mut().remove(header::ETAG);
    Ok(response.map(body))
}

/// Returns whether a symbolic link leads `uri` out of `folder`. A program that unpacks an archive may store any link, such as
/// one to the node's admin token.
async fn leaves_folder(folder: &Path, uri: Uri) -> io::Result<bool> {
    let folder = folder.to_owned();
    blocking(move || {
        let path = percent_decode_str(uri.path()).decode_utf8_lossy();
        let names = Path::new(&*path).components().filter(|name| matches!(name, Component::Normal(_)));
        match folder.join(PathBuf::from_iter(names)).canonicalize() {
            Ok(target) => Ok(!target.starts_with(&folder) && !target.starts_with(folder.canonicalize()?)),
            // A path that cannot be resolved cannot be opened either.
            Err(_) => Ok(false),
        }
    })
    .await
}

fn outside() -> Response<Body> {
    let mut response = Response::new(full("a symbolic link leads out of the data folder\n"));
    *response.status_mut() = StatusCode::FORBIDDEN;
    response
}

/// Returns whether a component begins with a dot. Such names are private to the program, for example unfinished
/// downloads.
fn is_hidden(uri: &Uri) -> bool {
    Key::from_path(uri.path()).is_ok_and(|path| path.components().any(|name| name.starts_with('.')))
}

fn not_found() -> Response<Body> {
    let mut response = Response::new(full("not found\n"));
    *response.status_mut() = StatusCode::NOT_FOUND;
    response
}

/// Connects to a Unix socket.
#[derive(Debug, Clone)]
struct Socket(Arc<Path>);

impl Service<Uri> for Socket {
    type Response = TokioIo<UnixStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let path = self.0.clone();
        Box::pin(async move { UnixStream::connect(&path).await.map(TokioIo::new) })
    }
}
