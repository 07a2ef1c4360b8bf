//! A client for the operations of a running node.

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
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// How to reach a node.
#[derive(Debug, Clone, PartialEq, Eq)]
enum At {
    Url(Url),
    /// Its Unix socket.
    Unix(PathBuf),
}

/// A node, and its admin token if that is known.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Chosen {
    at: At,
    token_file: Option<PathBuf>,
}

/// Which node to ask.
#[derive(Args)]
pub(crate) struct Place {
    /// URL of a node; `unix:PATH` with its socket, the file admin.sock in its data folder; or a name
    /// from ~/.config/datad-gossip/clusters.toml, which has `at` and `admin_token_file` for `[NAME]`
    /// [default: http://127.0.0.1:8400, or the running `dev` cluster if nothing answers there]
    #[arg(long, env = "DATAD_AT", value_name = "URL", hide_env_values = true, value_parser = choose)]
    at: Option<Chosen>,
}

#[derive(Args)]
pub(crate) struct Endpoint {
    #[command(flatten)]
    place: Place,
    /// File with the node's admin token: admin.token in its data folder, unless its settings name
    /// another. Or with your own token, if you have rights there. Not needed for a `dev` cluster of
    /// this user, nor with --at unix:PATH
    #[arg(long, env = "DATAD_ADMIN_TOKEN_FILE", value_name = "F")]
    admin_token_file: Option<PathBuf>,
}

fn choose(text: &str) -> Result<Chosen, String> {
    let is_name = !text.is_empty() && text.chars().all(|letter| letter.is_alphanumeric() || "-_".contains(letter));
    if !is_name {
        return Ok(Chosen { at: parse_at(text)?, token_file: None });
    }
    let found = clusters::named(text).map_err(|error| format!("expected something like {AT}; {error}"))?;
    Ok(Chosen { at: parse_at(&found.at)?, token_file: found.admin_token_file })
}

/// The URL of a gateway that a member announces, with or without a scheme.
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

    /// The address in the URL, if it has one or names this machine.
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
    /// Whether a certain node is to be asked.
    pub(super) fn is_given(&self) -> bool {
        self.at.is_some()
    }

    /// The node with this Unix socket.
    pub(super) fn of_socket(path: PathBuf) -> Self {
        Self { at: Some(Chosen { at: At::Unix(path), token_file: None }) }
    }

    /// The node whose gateway is at this address, as members announce it.
    pub(super) fn of_gateway(address: &str) -> Option<Self> {
        Some(Self { at: Some(Chosen { at: parse_at(&gateway_url(address)).ok()?, token_file: None }) })
    }

    /// This node, and the file of a token for it.
    pub(super) fn with_token(self, admin_token_file: Option<PathBuf>) -> Endpoint {
        Endpoint { place: self, admin_token_file }
    }
}

impl Endpoint {
    /// The node whose gateway is at this address, as members announce it, with the same token.
    pub(super) fn of_member(&self, gateway: &str) -> Option<Self> {
        Some(Place::of_gateway(gateway)?.with_token(self.admin_token_file.clone()))
    }

    /// The node's answer to a GET of `/-/` and `path`.
    pub(super) async fn get(&self, path: &str, query: &[(&str, &str)]) -> anyhow::Result<Value> {
        self.send(Method::GET, path, query, Some(ANSWER_TIMEOUT)).await?.document().await
    }

    /// The node's answer to a GET of `/-/` and `path` that does not end.
    pub(super) async fn stream(&self, path: &str, query: &[(&str, &str)]) -> anyhow::Result<Response> {
        self.send(Method::GET, path, query, None).await?.successful().await
    }

    /// The node's answer to a request that changes something at `/-/` and `path`. Waits without a
    /// limit.
    pub(super) async fn change(&self, method: Method, path: &str, query: &[(&str, &str)]) -> anyhow::Result<Value> {
        self.send(method, path, query, None).await?.document().await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        patience: Option<Duration>,
    ) -> anyhow::Result<Answer> {
        let running = running::all();
        let at = self.at(&running).await;
        let token = self.token(&at, &running);
        // Most nodes let everybody read, also those who cannot open the file.
        if let Some(Err(_)) = &token
            && method != Method::GET
        {
            return Err(token.and_then(Result::err).expect("it is an error"));
        }
        let said = token.as_ref().and_then(|token| token.as_deref().ok());
        let response = ask(&at, method, path, query, said, patience).await?;
        Ok(Answer { at, token, response })
    }

    /// The content of the file with the token, if there is one.
    fn token(&self, at: &At, running: &[Running]) -> Option<anyhow::Result<String>> {
        let At::Url(_) = at else { return None };
        let known = self.place.at.as_ref().and_then(|chosen| chosen.token_file.as_ref());
        let file = self.admin_token_file.as_ref().or(known).or_else(|| {
            let address = at.address()?;
            running.iter().find(|dev| dev.listens_at(address)).map(|dev| &dev.token_file)
        });
        file.map(|file| secret::read(file))
    }

    /// The given node, or the default one, or, if nothing listens there, the first of the only
    /// running `dev` that listens: its user may have killed others.
    async fn at(&self, running: &[Running]) -> At {
        if let Some(chosen) = &self.place.at {
            return chosen.at.clone();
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

/// A client for the node at this URL. It goes there directly: proxies of the environment are for external hosts. Only HTTPS reads
/// the system's certificate authorities, which takes milliseconds, and fails where there are none.
pub(super) fn client_for(url: &str) -> reqwest::ClientBuilder {
    let client = reqwest::Client::builder().no_proxy();
    if url.starts_with("https:") { client } else { client.tls_certs_only([]) }
}

async fn ask(
    at: &At,
    method: Method,
    path: &str,
    query: &[(&str, &str)],
    token: Option<&str>,
    patience: Option<Duration>,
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
    if let Some(patience) = patience {
        request = request.timeout(patience);
    }
    if let Some(token) = token {
        request = request.bearer_auth(token.trim());
    }
    request.send().await.map_err(|error| unreachable(at, &error))
}

/// What a node has answered, and to which token.
struct Answer {
    at: At,
    token: Option<anyhow::Result<String>>,
    response: Response,
}

impl Answer {
    async fn document(self) -> anyhow::Result<Value> {
        let at = self.at.text();
        self.successful().await?.json().await.with_context(|| format!("{at} did not answer like a node"))
    }

    async fn successful(self) -> anyhow::Result<Response> {
        let Self { at, token, response } = self;
        let at = at.text();
        match (response.status(), token) {
            (status, _) if status.is_success() => Ok(response),
            (StatusCode::UNAUTHORIZED, None) => Err(anyhow!(
                "{at} wants its admin token, or yours: give --admin-token-file F (the file admin.token in its data folder, \
                 unless its settings name another), or use --at unix:DATA/admin.sock"
            )),
            (StatusCode::UNAUTHORIZED, Some(Err(unreadable))) => Err(unreadable),
            (StatusCode::UNAUTHORIZED, Some(Ok(_))) => Err(anyhow!("{at} does not know this token")),
            _ => Err(refusal(response).await),
        }
    }
}

fn unreachable(at: &At, error: &reqwest::Error) -> anyhow::Error {
    let mut cause: &dyn std::error::Error = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    anyhow!("cannot ask {}: {cause}. Is a node running there? Name another with --at URL", at.text())
}

/// The problem that the node reports.
async fn refusal(response: Response) -> anyhow::Error {
    let status = response.status();
    let text = response.text().await.unwrap_or_default();
    if let Ok(problem) = serde_json::from_str::<Problem>(&text) {
        return anyhow!("{}: {}", problem.title, problem.detail);
    }
    // The answer may be from a proxy, or another version: people can read it all the same.
    let document: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    match (document["title"].as_str(), document["detail"].as_str()) {
        (Some(title), Some(detail)) => anyhow!("{title}: {detail}"),
        _ => anyhow!("the node answered {status}"),
    }
}

/// A key as part of a path.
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
