//! A client for a node's admin API.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context, anyhow};
use clap::Args;
use datad_gossip::{api::Problem, key::Key};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, Response, StatusCode, Url};
use serde_json::Value;

use super::{
    admin::ShortPath,
    clusters,
    provider::without_user,
    running::{self, Running},
    secret,
};

/// The URL that is used if none is given.
pub(super) const AT: &str = "http://127.0.0.1:8400";
/// Keeps a path readable, and safe to paste into a shell.
pub(super) const IN_PATH: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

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
#[derive(Args)]
pub(crate) struct Place {
    /// The node to connect to: a URL, `unix:DATA/admin.sock`, or the name of a table with `at` and `admin_token_file`
    /// in ~/.config/datad-gossip/clusters.toml [default: http://127.0.0.1:8400, or the running `dev` cluster if nothing
    /// listens there]
    #[arg(long, env = "DATAD_AT", value_name = "URL", hide_env_values = true, value_parser = parse_target)]
    at: Option<Target>,
}

#[derive(Args)]
pub(crate) struct Endpoint {
    #[command(flatten)]
    place: Place,
    /// File containing the node's admin token (by default admin.token in its data folder), or your own access token.
    /// Not needed for your own `dev` cluster, or with --at unix:PATH
    #[arg(long, env = "DATAD_ADMIN_TOKEN_FILE", value_name = "FILE")]
    admin_token_file: Option<PathBuf>,
}

fn parse_target(text: &str) -> Result<Target, String> {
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
    let url = Url::parse(text).map_err(|error| format!("{error}; expected something like {AT}"))?;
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
    pub(super) fn of_gateway(address: &str) -> Option<Self> {
        Some(Self { at: Some(Target { at: parse_at(&gateway_url(address)).ok()?, token_file: None }) })
    }

    /// Adds a token file.
    pub(super) fn with_token(self, admin_token_file: Option<PathBuf>) -> Endpoint {
        Endpoint { place: self, admin_token_file }
    }
}

impl Endpoint {
    /// Returns an endpoint for another member, with the same token.
    pub(super) fn of_member(&self, gateway: &str) -> Option<Self> {
        Some(Place::of_gateway(gateway)?.with_token(self.token_file().cloned()))
    }

    fn token_file(&self) -> Option<&PathBuf> {
        self.admin_token_file.as_ref().or_else(|| self.place.at.as_ref()?.token_file.as_ref())
    }

    /// Fetches `/-/{path}` as JSON.
    pub(super) async fn get(&self, path: &str, query: &[(&str, &str)]) -> anyhow::Result<Value> {
        self.send(Method::GET, path, query, Some(RESPONSE_TIMEOUT)).await?.json().await
    }

    /// Returns the address at which the node is reached, without a final slash.
    pub(super) async fn url(&self) -> String {
        self.at(&running::all()).await.text()
    }

    /// Opens the event stream at `/-/{path}`.
    pub(super) async fn stream(&self, path: &str, query: &[(&str, &str)]) -> anyhow::Result<Response> {
        self.send(Method::GET, path, query, None).await?.successful().await
    }

    /// Sends a mutating request to `/-/{path}`, without a timeout.
    pub(super) async fn change(&self, method: Method, path: &str, query: &[(&str, &str)]) -> anyhow::Result<Value> {
        self.send(method, path, query, None).await?.json().await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        timeout: Option<Duration>,
    ) -> anyhow::Result<Reply> {
        let running = running::all();
        let at = self.at(&running).await;
        let token = self.token(&at, &running);
        // Most nodes allow anonymous reads, so an unreadable token file is not yet an error for GET.
        if let Some(Err(_)) = &token
            && method != Method::GET
        {
            return Err(token.and_then(Result::err).expect("it is an error"));
        }
        let bearer = token.as_ref().and_then(|token| token.as_deref().ok());
        let response = send_request(&at, method, path, query, bearer, timeout).await?;
        Ok(Reply { at, token, response })
    }

    /// Reads the token, if a file is configured or discovered.
    fn token(&self, at: &At, running: &[Running]) -> Option<anyhow::Result<String>> {
        let At::Url(_) = at else { return None };
        let file = self.token_file().or_else(|| {
            let address = at.address()?;
            running.iter().find(|dev| dev.listens_at(address)).map(|dev| &dev.token_file)
        });
        file.map(|file| secret::read(file))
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

async fn send_request(
    at: &At,
    method: Method,
    path: &str,
    query: &[(&str, &str)],
    token: Option<&str>,
    timeout: Option<Duration>,
) -> anyhow::Result<Response> {
    let mut builder = client_for(&at.text()).connect_timeout(CONNECT_TIMEOUT);
    builder = builder.redirect(reqwest::redirect::Policy::none());
    let _socket;
    let mut url = match at {
        At::Url(url) => url.clone(),
        At::Unix(path) => {
            let short = ShortPath::of(path).with_context(|| format!("cannot use the socket {}", path.display()))?;
            builder = builder.unix_socket(short.path.clone());
            _socket = short;
            Url::parse("http://localhost").expect("this is a URL")
        }
    };
    url.set_path(&format!("{}/-/{path}", url.path().trim_end_matches('/')));
    if !query.is_empty() {
        url.query_pairs_mut().extend_pairs(query);
    }
    let mut request = builder.build()?.request(method, url);
    if let Some(timeout) = timeout {
        request = request.timeout(timeout);
    }
    if let Some(token) = token {
        request = request.bearer_auth(token.trim());
    }
    request.send().await.map_err(|error| unreachable(at, &error))
}

/// A node's response, and the token that was sent.
struct Reply {
    at: At,
    token: Option<anyhow::Result<String>>,
    response: Response,
}

impl Reply {
    async fn json(self) -> anyhow::Result<Value> {
        let at = self.at.text();
        self.successful()
            .await?
            .json()
            .await
            .with_context(|| format!("{at} did not return JSON; is it a datad-gossip node?"))
    }

    async fn successful(self) -> anyhow::Result<Response> {
        let Self { at, token, response } = self;
        let at = at.text();
        match (response.status(), token) {
            (status, _) if status.is_success() => Ok(response),
            (StatusCode::UNAUTHORIZED, None) => Err(anyhow!(
                "{at} requires a token: pass --admin-token-file FILE (by default admin.token in the node's \
                 data folder), or use --at unix:DATA/admin.sock"
            )),
            (StatusCode::UNAUTHORIZED, Some(Err(unreadable))) => Err(unreadable),
            (StatusCode::UNAUTHORIZED, Some(Ok(_))) => Err(anyhow!("{at} rejected the token")),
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
        _ => anyhow!("the node returned {status}"),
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
        for wrong in ["127.0.0.1:8400", "ftp://x", "nonsense.example", ""] {
            assert!(parse_at(wrong).unwrap_err().contains(AT), "{wrong}");
        }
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
        let (killed, living) = (bind().await, bind().await);
        let nodes = [killed.local_addr().unwrap(), living.local_addr().unwrap()];
        drop(killed);
        assert_eq!(first_that_listens(nodes.into_iter()).await, Some(nodes[1]));
        assert_eq!(first_that_listens(nodes[..1].iter().copied()).await, None);
    }
}
