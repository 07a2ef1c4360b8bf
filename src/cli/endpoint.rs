//! A client for a node's admin API.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context, anyhow};
use clap::Args;
use datad_gossip::{internal::api::Problem, key::Key};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url};
use serde::Deserialize;
use serde_json::Value;

use super::{
    admin::ShortPath,
    clusters, output,
    provider::without_user,
    running::{self, Running},
    secret,
};

/// The URL that is used if none is given.
pub(super) const AT: &str = "http://127.0.0.1:8400";
/// The socket of the node that the Debian package runs.
const PACKAGE_SOCKET: &str = "/var/lib/datad-gossip/admin.sock";
/// Keeps a path readable, and safe to paste into a shell.
pub(super) const IN_PATH: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How to reach a node.
#[derive(Debug, Clone, PartialEq, Eq)]
enum At {
    Url(Url),
    /// Its Unix socket.
    Unix(PathBuf),
}

/// A node, and its admin token if that is known.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Target {
    at: At,
    token_file: Option<PathBuf>,
}

/// Selects the node to connect to.
#[derive(Args, Clone)]
pub(crate) struct Place {
    /// The node to connect to: a URL, HOST:PORT, `unix:DATA/admin.sock`, or the name of a table with `at` and `admin_token_file`
    /// in ~/.config/datad-gossip/clusters.toml [default: the socket of the packaged service,
    /// else http://127.0.0.1:8400, or the running `dev` cluster if nothing listens there]
    #[arg(long, env = "DATAD_AT", value_name = "URL", hide_env_values = true, value_parser = parse_target)]
    at: Option<Target>,
}

#[derive(Args, Clone)]
pub(crate) struct Endpoint {
    #[command(flatten)]
    place: Place,
    /// File containing the node's admin token (by default admin.token in its data folder), or your own access token.
    /// Not needed for your own `dev` cluster, or with --at unix:PATH
    #[arg(long, visible_alias = "token-file", env = "DATAD_ADMIN_TOKEN_FILE", value_name = "FILE")]
    admin_token_file: Option<PathBuf>,
    /// The TLS server name to try if the node's certificate does not cover its IP address.
    #[arg(skip)]
    server_name: Option<String>,
}

fn parse_target(text: &str) -> Result<Target, String> {
    let text = text.trim();
    let is_name = !text.is_empty() && text.chars().all(|letter| letter.is_alphanumeric() || "-_".contains(letter));
    if !is_name {
        return Ok(Target { at: parse_at(text)?, token_file: None });
    }
    let found = clusters::named(text).map_err(|error| format!("expected something like {AT}; {error}"))?;
    Ok(Target { at: parse_at(&found.at)?, token_file: found.admin_token_file })
}

/// Converts a member's advertised HTTP address, which may lack a scheme, to a URL.
pub(super) fn gateway_url(address: &str) -> String {
    if address.contains("://") { address.to_owned() } else { format!("http://{address}") }
}

fn parse_at(text: &str) -> Result<At, String> {
    if let Some(path) = text.strip_prefix("unix:") {
        let path = path.strip_prefix("//").unwrap_or(path);
        return if path.is_empty() {
            Err("expected something like unix:/var/lib/datad/admin.sock".into())
        } else {
            Ok(At::Unix(path.into()))
        };
    }
    let text = match text.rsplit_once(':').filter(|(_, port)| port.trim_end_matches('/').parse::<u16>().is_ok()) {
        Some(("", port)) => format!("http://127.0.0.1:{port}"),
        Some(_) if !text.contains('@') => gateway_url(text),
        _ => text.to_owned(),
    };
    let url = Url::parse(&text).map_err(|error| format!("{error}; expected something like {AT}"))?;
    if matches!(url.scheme(), "http" | "https") && url.has_host() {
        Ok(At::Url(url))
    } else {
        Err(format!("expected something like {AT}, or unix:PATH"))
    }
}

impl At {
    fn text(&self) -> String {
        match self {
            Self::Url(url) => without_user(url.as_str()).trim_end_matches('/').to_owned(),
            Self::Unix(path) => format!("unix:{}", path.display()),
        }
    }

    /// Returns the socket address, if the host is an IP address or `localhost`.
    fn address(&self) -> Option<SocketAddr> {
        let Self::Url(url) = self else { return None };
        let ip = match url.host()? {
            url::Host::Ipv4(ip) => IpAddr::V4(ip),
            url::Host::Ipv6(ip) => IpAddr::V6(ip),
            url::Host::Domain("localhost") => Ipv4Addr::LOCALHOST.into(),
            url::Host::Domain(_) => return None,
        };
        Some(SocketAddr::new(ip, url.port_or_known_default()?))
    }
}

impl Place {
    /// Returns whether `--at` was given.
    pub(super) fn is_given(&self) -> bool {
        self.at.is_some()
    }

    /// Selects the node with this Unix socket.
    pub(super) fn of_socket(path: PathBuf) -> Self {
        Self { at: Some(Target { at: At::Unix(path), token_file: None }) }
    }

    /// Selects the node with this advertised HTTP address.
    fn of_gateway(address: &str) -> Option<Self> {
        Some(Self { at: Some(Target { at: parse_at(&gateway_url(address)).ok()?, token_file: None }) })
    }

    /// Adds a token file.
    pub(super) fn with_token(self, admin_token_file: Option<PathBuf>) -> Endpoint {
        Endpoint { place: self, admin_token_file, server_name: None }
    }
}

impl Endpoint {
    /// Returns an endpoint for another member, with the same token. Members advertise IP addresses, but often share one
    /// certificate for the cluster's name. So queries also accept a certificate for the host of `--at`.
    pub(super) fn of_member(&self, gateway: &str) -> Option<Self> {
        let server_name = match self.place.at.as_ref().map(|target| &target.at) {
            Some(At::Url(url)) if gateway.starts_with("https:") => url.domain().map(str::to_owned),
            _ => None,
        };
        Some(Self { place: Place::of_gateway(gateway)?, admin_token_file: self.token_file().cloned(), server_name })
    }

    /// Like [`Self::of_member`], but without the token.
    pub(super) fn of_member_anonymously(&self, gateway: &str) -> Option<Self> {
        Some(Self { admin_token_file: None, ..self.of_member(gateway)? })
    }

    /// Selects the node at `url` unless the user chose a node. A token file also prevents it, because `url` may come from
    /// an untrusted source.
    pub(super) fn or_at(&self, url: Option<&Url>) -> Self {
        let url = url.filter(|_| !self.place.is_given() && self.admin_token_file.is_none());
        url.and_then(|url| self.of_member(url.as_str())).unwrap_or_else(|| self.clone())
    }

    fn token_file(&self) -> Option<&PathBuf> {
        self.admin_token_file.as_ref().or_else(|| self.place.at.as_ref()?.token_file.as_ref())
    }

    /// Fetches `/-/{path}` as JSON.
    pub(super) async fn get(&self, path: &str, query: &[(&str, &str)]) -> anyhow::Result<Value> {
        let request =
            |node: &Connection| node.request(Method::GET, &format!("-/{path}"), query).timeout(RESPONSE_TIMEOUT);
        let (node, response) = self.query(request).await?;
        node.json(response).await
    }

    /// Warns if the token cannot be read. A query that anyone may make then succeeds, but lacks what only the admin may see.
    pub(super) fn check_token(&self) {
        if let Some(Err(error)) = self.token_file().map(|file| secret::read_token(file)) {
            output::stderr_line(&format!("warning: continuing without the token: {error:#}"));
        }
    }

    /// Returns the address at which the node is reached, without a final slash.
    pub(super) async fn url(&self) -> String {
        self.at(&running::all()).await.text()
    }

    /// Opens the event stream at `/-/{path}`.
    pub(super) async fn stream(&self, path: &str, query: &[(&str, &str)]) -> anyhow::Result<Response> {
        let (node, response) = self.query(|node| node.request(Method::GET, &format!("-/{path}"), query)).await?;
        node.successful(response).await
    }

    /// Sends a read-only request. If it gets no response, repeats it with `server_name`.
    async fn query(&self, request: impl Fn(&Connection) -> RequestBuilder) -> anyhow::Result<(Connection, Response)> {
        let mut node = self.connect().await?;
        let mut response = node.send(request(&node)).await;
        if response.is_err() && self.server_name.is_some() {
            node = Connection::new(node.token, node.at, self.server_name.as_deref())?;
            response = node.send(request(&node)).await;
        }
        Ok((node, response?))
    }

    /// Sends a mutating request to `/-/{path}`, without a timeout.
    pub(super) async fn change(&self, method: Method, path: &str, query: &[(&str, &str)]) -> anyhow::Result<Value> {
        let node = self.connect().await?;
        if let Some(Err(unreadable)) = node.token {
            return Err(unreadable);
        }
        node.json(node.send(node.request(method, &format!("-/{path}"), query)).await?).await
    }

    /// Resolves the node and its token, for any number of requests.
    pub(super) async fn connect(&self) -> anyhow::Result<Connection> {
        let running = running::all();
        // A token is for HTTP, and the user of a `dev` cluster means that one.
        let has_no_choice = !self.place.is_given() && self.admin_token_file.is_none() && running.is_empty();
        if has_no_choice && tokio::net::UnixStream::connect(PACKAGE_SOCKET).await.is_ok() {
            return Connection::new(None, At::Unix(PACKAGE_SOCKET.into()), None);
        }
        let at = self.at(&running).await;
        Connection::new(self.token(&at, &running), at, None)
    }

    /// Reads the token, if a file is configured or discovered.
    fn token(&self, at: &At, running: &[Running]) -> Option<anyhow::Result<String>> {
        let At::Url(_) = at else { return None };
        let file = self.token_file().or_else(|| {
            let address = at.address()?;
            running.iter().find(|dev| dev.listens_at(address)).map(|dev| &dev.token_file)
        });
        file.map(|file| secret::read_token(file))
    }

    /// Resolves the node: `--at`, or else the default address. If nothing listens there and exactly one `dev` cluster
    /// is running, uses its first live node.
    async fn at(&self, running: &[Running]) -> At {
        if let Some(target) = &self.place.at {
            return target.at.clone();
        }
        let usual = At::Url(AT.parse().expect("this is a URL"));
        let address = usual.address().expect("it names an address");
        if let [dev] = running
            && let Some(living) = first_that_listens(std::iter::once(address).chain(dev.addresses())).await
            && let Ok(url) = format!("http://{living}").parse()
        {
            return At::Url(url);
        }
        usual
    }
}

async fn first_that_listens(addresses: impl Iterator<Item = SocketAddr>) -> Option<SocketAddr> {
    for address in addresses {
        if tokio::net::TcpStream::connect(address).await.is_ok() {
            return Some(address);
        }
    }
    None
}

/// Returns a client for the node at `url`. It ignores proxy variables, which are meant for external hosts. System CAs
/// are loaded only for HTTPS, because loading is slow and fails if there are none.
pub(super) fn client_for(url: &str) -> reqwest::ClientBuilder {
    let client = reqwest::Client::builder().no_proxy();
    if url.starts_with("https:") { client } else { client.tls_certs_only([]) }
}

/// An HTTP client for one node.
pub(super) struct Connection {
    at: At,
    /// Most nodes allow anonymous reads, so an unreadable token file is an error only once a token is needed.
    token: Option<anyhow::Result<String>>,
    client: reqwest::Client,
    root: Url,
    _socket: Option<ShortPath>,
}

impl Connection {
    fn new(token: Option<anyhow::Result<String>>, at: At, server_name: Option<&str>) -> anyhow::Result<Self> {
        let builder =
            client_for(&at.text()).connect_timeout(CONNECT_TIMEOUT).redirect(reqwest::redirect::Policy::none());
        let (builder, root, socket) = match &at {
            At::Url(url) => match server_name.zip(at.address()) {
                Some((name, address)) => {
                    let mut named = url.clone();
                    named.set_host(Some(name))?;
                    (builder.resolve(name, address), named, None)
                }
                None => (builder, url.clone(), None),
            },
            At::Unix(path) => {
                let short = ShortPath::of(path).with_context(|| format!("cannot use the socket {}", path.display()))?;
                (builder.unix_socket(short.path.clone()), Url::parse("http://localhost")?, Some(short))
            }
        };
        Ok(Self { at, token, client: builder.build()?, root, _socket: socket })
    }

    /// Starts a request for `target`: a percent-encoded path without a leading slash, and perhaps a query.
    pub(super) fn request(&self, method: Method, target: &str, query: &[(&str, &str)]) -> RequestBuilder {
        let mut url = self.root.clone();
        let mut parts = target.splitn(2, '?');
        url.set_path(&format!("{}/{}", url.path().trim_end_matches('/'), parts.next().unwrap_or_default()));
        url.set_query(parts.next().or(self.root.query()));
        if !query.is_empty() {
            url.query_pairs_mut().extend_pairs(query);
        }
        match &self.token {
            Some(Ok(token)) => self.client.request(method, url).bearer_auth(token),
            _ => self.client.request(method, url),
        }
    }

    pub(super) async fn send(&self, request: RequestBuilder) -> anyhow::Result<Response> {
        request.send().await.map_err(|error| unreachable(&self.at, &error))
    }

    /// Reads the body of a successful response.
    pub(super) async fn json(&self, response: Response) -> anyhow::Result<Value> {
        let body = self.successful(response).await?.bytes().await.map_err(|error| unreachable(&self.at, &error))?;
        let mut decoder = serde_json::Deserializer::from_slice(&body);
        // The state of an actor may be nested more deeply than serde_json's default limit.
        decoder.disable_recursion_limit();
        Value::deserialize(&mut decoder)
            .with_context(|| format!("{} did not return JSON; is it a datad-gossip node?", self.at.text()))
    }

    /// Converts any status but 2xx to an error.
    pub(super) async fn successful(&self, response: Response) -> anyhow::Result<Response> {
        let at = self.at.text();
        match (response.status(), &self.token) {
            (status, _) if status.is_success() => Ok(response),
            (StatusCode::UNAUTHORIZED, None) => Err(anyhow!(
                "{at} requires a token: pass --admin-token-file FILE (by default admin.token in the node's \
                 data folder), or use --at unix:DATA/admin.sock"
            )),
            (StatusCode::UNAUTHORIZED, Some(Err(unreadable))) => Err(anyhow!("{unreadable:#}")),
            (StatusCode::UNAUTHORIZED, Some(Ok(_))) => Err(anyhow!("{at} rejected the token")),
            (StatusCode::PERMANENT_REDIRECT, _) if at.starts_with("http:") => {
                Err(anyhow!("{at} serves HTTPS; use --at {}, or unix:DATA/admin.sock", at.replacen("http", "https", 1)))
            }
            _ => Err(error_from(response).await),
        }
    }
}

fn unreachable(at: &At, error: &reqwest::Error) -> anyhow::Error {
    let mut cause: &dyn std::error::Error = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    anyhow!("cannot reach {}: {cause}. Check that a node is running there, or choose another with --at URL", at.text())
}

/// Converts an error response to an error.
async fn error_from(response: Response) -> anyhow::Error {
    let status = response.status();
    let text = response.text().await.unwrap_or_default();
    if let Ok(problem) = serde_json::from_str::<Problem>(&text) {
        return anyhow!("{}: {}", problem.title, problem.detail);
    }
    // The response may come from a proxy or another version, so parse it leniently.
    let json: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    match (json["title"].as_str(), json["detail"].as_str()) {
        (Some(title), Some(detail)) => anyhow!("{title}: {detail}"),
        // Mirrors use the error formats of npm and OCI.
        _ => match json["error"].as_str().or(json["errors"][0]["message"].as_str()) {
            Some(message) => anyhow!("{status}: {message}"),
            None => anyhow!("the node returned {status}"),
        },
    }
}

/// Percent-encodes a key for use in a URL path.
pub(super) fn in_path(key: &Key) -> String {
    utf8_percent_encode(key.as_str(), IN_PATH).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_named_by_an_http_url_or_a_socket() {
        assert!(parse_at(AT).is_ok() && parse_at("https://node.example/below").is_ok());
        for good in ["unix:/d/admin.sock", "unix:///d/admin.sock"] {
            assert_eq!(parse_at(good), Ok(At::Unix("/d/admin.sock".into())));
        }
        for wrong in ["ftp://x", "nonsense.example", ""] {
            assert!(parse_at(wrong).unwrap_err().contains(AT), "{wrong}");
        }
        for short in ["127.0.0.1:8400", "127.0.0.1:8400/", ":8400"] {
            assert_eq!(parse_at(short), parse_at(AT));
        }
        assert!(parse_at("me:password@host:1").is_err());
        assert!(parse_at("unix:").is_err());
    }

    #[test]
    fn the_token_of_a_named_cluster_is_used_for_all_its_members() {
        let place = Place { at: Some(Target { at: parse_at(AT).unwrap(), token_file: Some("/token".into()) }) };
        let member = place.with_token(None).of_member("127.0.0.1:8401").unwrap();
        assert_eq!(member.admin_token_file, Some("/token".into()));
    }

    #[tokio::test]
    async fn a_node_that_was_killed_is_passed_over() {
        let bind = async || tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let killed = bind().await;
        let living = bind().await;
        let nodes = [killed.local_addr().unwrap(), living.local_addr().unwrap()];
        drop(killed);
        assert_eq!(first_that_listens(nodes.into_iter()).await, Some(nodes[1]));
        assert_eq!(first_that_listens(nodes[..1].iter().copied()).await, None);
    }
}
