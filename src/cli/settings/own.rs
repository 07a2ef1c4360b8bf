//! Settings that only the program has: its HTTP address, its data source and its credentials.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use datad_gossip::{ClusterKey, Credentials, gateway::Certificate, internal::syntax::parse_duration, key::NodeName};
use serde::{Deserialize, Serialize};

use crate::cli::{
    auth::AuthOptions,
    failure::Failure,
    provider::{Origin, ProviderOptions, has_user},
    secret,
};

/// Upper bound of the request limits.
const REQUESTS_MAX: usize = 1_000_000;
const SHUTDOWN_TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Args, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OwnOptions {
    /// Node name, unique in the cluster: lower-case letters, digits, `-`, `.` and `_` [default: the host name]
    #[arg(long, env = "DATAD_NAME", value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// TCP address for clients [default: 127.0.0.1:8400, local clients only]
    #[arg(long, env = "DATAD_HTTP", value_name = "HOST:PORT")]
    pub(crate) http: Option<SocketAddr>,
    /// Data folder. Created if missing; only one process can use it at a time
    #[arg(long, env = "DATAD_DATA", value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// URL at which clients reach this node, shown in the member list
    #[arg(long, env = "DATAD_ADVERTISE_HTTP", value_name = "URL")]
    pub(crate) advertise_http: Option<String>,

    /// File containing the cluster key, the shared secret that lets a node join (see keygen)
    #[arg(long, env = "DATAD_CLUSTER_KEY_FILE", value_name = "FILE")]
    pub(crate) cluster_key_file: Option<PathBuf>,
    /// The cluster key itself. Rejected as a flag, because other users can read command lines
    #[arg(long, env = "DATAD_CLUSTER_KEY", value_name = "KEY", hide = true, hide_env_values = true)]
    pub(crate) cluster_key: Option<String>,
    /// Node certificate (PEM), valid for the node's name as both server and client
    #[arg(long, env = "DATAD_TLS_CERT", value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Private key (PEM) for --tls-cert
    #[arg(long, env = "DATAD_TLS_KEY", value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,
    /// CA certificates (PEM) that sign the node certificates
    #[arg(long, env = "DATAD_TLS_CA", value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,

    #[cfg(feature = "etcd")]
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) etcd: crate::cli::etcd::EtcdOptions,

    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) provider: ProviderOptions,

    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) auth: AuthOptions,
    /// Serve HTTPS with this certificate chain (PEM), and redirect plain HTTP. The certificate and key are reloaded
    /// when they change
    #[arg(long, env = "DATAD_HTTP_TLS_CERT", value_name = "FILE", requires = "http_tls_key")]
    pub(crate) http_tls_cert: Option<PathBuf>,
    /// Private key (PEM) for --http-tls-cert
    #[arg(long, env = "DATAD_HTTP_TLS_KEY", value_name = "FILE", requires = "http_tls_cert")]
    pub(crate) http_tls_key: Option<PathBuf>,
    /// Require client certificates signed by these CAs (PEM). With --auth tokens, a token is accepted instead, and a
    /// certificate's common name identifies the client
    #[arg(long, env = "DATAD_HTTP_TLS_CLIENT_CA", value_name = "FILE")]
    pub(crate) http_tls_client_ca: Option<PathBuf>,
    /// Send request traces to this OpenTelemetry collector by OTLP over HTTP, such as `http://127.0.0.1:4318`. The
    /// standard `OTEL_*` variables also apply [default: no traces]
    #[cfg(feature = "otlp")]
    #[arg(long, env = "DATAD_OTLP", value_name = "URL")]
    pub(crate) otlp: Option<url::Url>,

    /// The config file's log filter, which can be reloaded. `--log` overrides it.
    #[arg(skip)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) log: Option<String>,
    /// Append one line of JSON for each data request to this file, or to standard output for `-`. SIGHUP reopens it [default: none]
    #[arg(long, env = "DATAD_ACCESS_LOG", value_name = "FILE")]
    pub(crate) access_log: Option<PathBuf>,
    /// Serve only what the cluster holds: never contact an origin, and evict no last copy. Set it on all nodes; see docs/prefetch.md
    #[arg(long, env = "DATAD_OFFLINE", value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    pub(crate) offline: Option<bool>,
    /// Maximum concurrent data requests, 1 to 1000000; further requests get 503 [default: 4096]
    #[arg(long, env = "DATAD_REQUESTS_MAX", value_name = "N")]
    pub(crate) requests_max: Option<usize>,
    /// Maximum concurrent data requests per client, 1 to 1000000; further requests get 429. A client is identified by
    /// its --auth subject, or else by its address [default: no limit, but a quarter of --requests-max is reserved for
    /// other clients]
    #[arg(long, env = "DATAD_CLIENT_REQUESTS", value_name = "N")]
    pub(crate) client_requests: Option<usize>,
    /// Maximum uncached keys that one client may request per minute, 1 to 1000000; further requests get 429 [default:
    /// no limit]
    #[arg(long, env = "DATAD_CLIENT_NEW_KEYS", value_name = "N")]
    pub(crate) client_new_keys: Option<usize>,
    /// Bandwidth limit per client, across all its responses [default: no limit]
    #[arg(long, env = "DATAD_CLIENT_BYTES_PER_SECOND", value_name = "SIZE")]
    pub(crate) client_bytes_per_second: Option<u64>,
    /// How long a stopping node waits for running requests, at most 1day. After the handoff (--drain-timeout), it applies
    /// once to the node's own clients and once to requests from other nodes [default: 10s]
    #[arg(long, env = "DATAD_SHUTDOWN_TIMEOUT", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    pub(crate) shutdown_timeout: Option<Duration>,
    /// How long a node still accepts clients after SIGTERM, while /-/readyz tells load balancers to avoid it. At most 1day [default: 2s]
    #[arg(long, env = "DATAD_SHUTDOWN_DELAY", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    pub(crate) shutdown_delay: Option<Duration>,
    /// File containing the admin token, which authorizes changes (as a bearer token or password). Requests over
    /// admin.sock in the data folder need no token [default: admin.token in the data folder, generated at first start]
    #[arg(long, env = "DATAD_ADMIN_TOKEN_FILE", value_name = "FILE")]
    pub(crate) admin_token_file: Option<PathBuf>,
    /// File containing the secret that authenticates webhooks from GitHub, GitLab, Gitea and others at /-/webhook
    /// [default: none; webhooks are rejected]
    #[arg(long, env = "DATAD_WEBHOOK_SECRET_FILE", value_name = "FILE")]
    pub(crate) webhook_secret_file: Option<PathBuf>,
    /// Additional host name that clients use for this node, such as that of a proxy; repeatable or comma-separated.
    /// localhost, the node's addresses and the hosts of --advertise-http and --public-url are always accepted. For other
    /// names, changes are rejected, and on a loopback address all requests are
    #[arg(long = "host-name", env = "DATAD_HOST_NAME", value_name = "HOST", value_delimiter = ',')]
    pub(crate) host_names: Option<Vec<String>>,
}

impl OwnOptions {
    /// Checks that the settings are in range.
    pub(super) fn check(&self) -> Result<(), String> {
        let within = |ok: bool, name: &str, value: Option<String>, range: &str| {
            let value = value.unwrap_or_default();
            if ok { Ok(()) } else { Err(format!("`{name}` is {value}, but must be {range}")) }
        };
        let text = |number: Option<usize>| number.map(|number| number.to_string());
        for (name, number) in [
            ("requests_max", self.requests_max),
            ("client_requests", self.client_requests),
            ("client_new_keys", self.client_new_keys),
        ] {
            let possible = number.is_none_or(|number| (1..=REQUESTS_MAX).contains(&number));
            within(possible, name, text(number), "1 to 1000000")?;
        }
        let rate = self.client_bytes_per_second;
        let text_of_rate = rate.map(|rate| rate.to_string());
        within(rate != Some(0), "client_bytes_per_second", text_of_rate, "1 or more")?;
        for (name, time) in [("shutdown_timeout", self.shutdown_timeout), ("shutdown_delay", self.shutdown_delay)] {
            let time = time.unwrap_or_default();
            within(time <= SHUTDOWN_TIMEOUT_MAX, name, Some(format!("{time:?}")), "at most a day")?;
        }
        let depth = self.provider.key_depth;
        within(depth != Some(0), "key_depth", text(depth.map(usize::from)), "1 to 65535")?;
        // The URL is visible to all members, and to clients that list them.
        let shown = self.advertise_http.as_deref().is_none_or(|url| !has_user(url));
        within(shown, "advertise_http", Some("a URL with a user".into()), "one without")?;
        #[cfg(feature = "otlp")]
        within(
            self.otlp.as_ref().is_none_or(|url| !has_user(url.as_str())),
            "otlp",
            Some("a URL with a user".into()),
            "one without; put the credentials in OTEL_EXPORTER_OTLP_HEADERS",
        )?;
        Ok(())
    }

    /// Returns whether the options contain a secret inline, as opposed to naming a secret file.
    pub(super) fn hold_secret(&self) -> bool {
        self.cluster_key.is_some() || self.provider.hold_secret()
    }

    /// Returns the node name, which defaults to the host name.
    pub(crate) fn node_name(&self) -> Result<NodeName, Failure> {
        let name = match &self.name {
            Some(name) => name.clone(),
            None => rustix::system::uname().nodename().to_string_lossy().to_lowercase(),
        };
        NodeName::new(&name).map_err(|error| Failure::Usage(format!("{error}; choose one with --name")))
    }

    /// Loads the node's cluster credentials.
    pub(crate) fn credentials(&self) -> Result<Credentials, Failure> {
        let wrong = |what: &str| Err(Failure::Usage(what.to_owned()));
        let key = (self.cluster_key.as_ref(), self.cluster_key_file.as_ref());
        match (key, (&self.tls_cert, &self.tls_key, &self.tls_ca)) {
            ((None, None), (Some(certificate), Some(key), Some(authority))) => {
                secret::check(key)?;
                Ok(Credentials::Pem {
                    certificate: certificate.clone(),
                    key: key.clone(),
                    authority: authority.clone(),
                })
            }
            ((None, None), (None, None, None)) => wrong(
                "no cluster credentials: set --cluster-key-file (generate one with `datad-gossip keygen`), \
                 DATAD_CLUSTER_KEY, or --tls-cert, --tls-key and --tls-ca",
            ),
            ((None, None), _) => wrong("--tls-cert, --tls-key and --tls-ca must be set together"),
            ((Some(_), Some(_)), _) => wrong("set either the cluster key or --cluster-key-file, not both"),
            (_, (None, None, None)) => self.cluster_key(),
            _ => wrong("set either a cluster key or --tls-cert, --tls-key and --tls-ca, not both"),
        }
    }

    /// Loads the HTTPS certificate, if one is configured.
    pub(crate) fn certificate(&self) -> Result<Option<Certificate>, Failure> {
        let (chain, key) = match (&self.http_tls_cert, &self.http_tls_key) {
            (Some(chain), Some(key)) => (chain, key),
            (None, None) if self.http_tls_client_ca.is_none() => return Ok(None),
            _ => return Err(Failure::Usage("HTTPS requires both --http-tls-cert and --http-tls-key".into())),
        };
        secret::check(key)?;
        let clients = self.auth.client_certificate(self.http_tls_client_ca.as_deref());
        let read = Certificate::read(chain, key, clients);
        read.map(Some).map_err(|error| Failure::Usage(format!("cannot load the HTTPS certificate: {error}")))
    }

    fn cluster_key(&self) -> Result<Credentials, Failure> {
        let text = match &self.cluster_key_file {
            Some(path) => secret::read(path)?,
            None => self.cluster_key.clone().unwrap_or_default(),
        };
        let source = self.cluster_key_file.as_deref().unwrap_or(Path::new("cluster_key")).display();
        Ok(Credentials::ClusterKey(ClusterKey::parse(&text).map_err(|error| anyhow::anyhow!("{source}: {error}"))?))
    }

    pub(crate) fn origin(&self) -> Result<Origin, Failure> {
        self.provider.origin()
    }

    /// Returns a copy with the secrets removed.
    pub(super) fn without_secrets(&self) -> Self {
        Self { cluster_key: None, provider: self.provider.without_secrets(), ..self.clone() }
    }

    /// Lists the files that must never be served, even if they lie inside a directory origin.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = &Path> {
        let secrets = [
            &self.cluster_key_file,
            &self.tls_key,
            &self.http_tls_key,
            &self.admin_token_file,
            &self.webhook_secret_file,
        ];
        let secrets = secrets.into_iter().flatten().chain(self.auth.files());
        #[cfg(feature = "etcd")]
        let secrets = secrets.chain(self.etcd.secrets());
        secrets.map(PathBuf::as_path).chain(self.provider.credentials_file())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_or_incomplete_settings_are_wrong_usage() {
        let none = OwnOptions::default();
        assert!(matches!(none.credentials(), Err(Failure::Usage(_))));
        let half = OwnOptions { tls_cert: Some("c".into()), ..none.clone() };
        assert!(matches!(half.credentials(), Err(Failure::Usage(_))));
        let named = OwnOptions { name: Some("Not A Name".into()), ..none.clone() };
        assert!(matches!(named.node_name(), Err(Failure::Usage(_))));
        let shown = OwnOptions { advertise_http: Some("http://me:canary@h".into()), ..none.clone() };
        let Err(complaint) = shown.check() else { panic!("a password for all members was accepted") };
        assert!(complaint.contains("advertise_http") && !complaint.contains("canary"), "{complaint}");
        let short = OwnOptions { cluster_key: Some("abc".into()), ..none };
        assert!(matches!(short.credentials(), Err(Failure::Failed(_))));
    }
}
