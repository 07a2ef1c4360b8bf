//! Which etcd a node uses, and with which credentials.

use std::{fmt, sync::Arc, time::Duration};

use super::connection::{Connector, EtcdTls};
use crate::config::ConfigError;

/// The default of [`EtcdConfig::lease_ttl`].
const LEASE_TTL: Duration = Duration::from_secs(10);

/// How a node uses etcd for its coordination.
#[derive(Clone)]
#[non_exhaustive]
pub struct EtcdConfig {
    /// The URLs of the etcd members: `http://host:2379`, or `https://` for TLS. One is enough; list all for failover.
    pub endpoints: Vec<String>,
    /// The prefix of all etcd keys. Default `/datad/`. It must be the same on all nodes of a cluster, and differ
    /// between clusters that share an etcd.
    pub prefix: String,
    /// How long after its last heartbeat the others consider a node dead. Default 10 s; 2 to 600 s. A node sends three
    /// heartbeats within this time.
    pub lease_ttl: Duration,
    /// User and password, if etcd requires them. The user needs read and write permission below the
    /// prefix.
    pub user: Option<(String, String)>,
    /// Certificates for `https://` endpoints.
    pub tls: EtcdTls,
    pub(super) connector: Arc<dyn Connector>,
}

impl PartialEq for EtcdConfig {
    fn eq(&self, other: &Self) -> bool {
        let Self { endpoints, prefix, lease_ttl, user, tls, connector: _ } = self;
        (endpoints, prefix, lease_ttl, user, tls)
            == (&other.endpoints, &other.prefix, &other.lease_ttl, &other.user, &other.tls)
    }
}

impl Eq for EtcdConfig {}

impl fmt::Debug for EtcdConfig {
    /// Leaves out the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdConfig")
            .field("endpoints", &self.endpoints)
            .field("prefix", &self.prefix)
            .field("lease_ttl", &self.lease_ttl)
            .field("user", &self.user.as_ref().map(|(user, _)| user))
            .field("tls", &self.tls)
            .finish()
    }
}

impl EtcdConfig {
    /// Returns the defaults, with these endpoints.
    #[cfg(feature = "etcd")]
    #[must_use]
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self::reached_by(Arc::new(super::client::Network), endpoints)
    }

    /// Returns the defaults, with a custom connector.
    #[doc(hidden)]
    #[must_use]
    pub fn reached_by(connector: Arc<dyn Connector>, endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            prefix: "/datad/".into(),
            lease_ttl: LEASE_TTL,
            user: None,
            tls: EtcdTls::default(),
            connector,
        }
    }

    /// Checks every field against its range.
    ///
    /// # Errors
    /// The first field that is out of range.
    pub fn check(&self) -> Result<(), ConfigError> {
        let wrong = |field, value: &str, range| Err(ConfigError { field, value: value.to_owned(), range });
        if self.endpoints.is_empty() {
            return wrong("etcd", "empty", "one or more URLs");
        }
        for endpoint in &self.endpoints {
            let is_url = url::Url::parse(endpoint)
                .is_ok_and(|url| matches!(url.scheme(), "http" | "https") && url.host_str().is_some());
            // The URL is named in logs and in `status`.
            if endpoint.contains('@') {
                return wrong("etcd", "a URL with a user", "a URL without one; set user and password separately");
            }
            if !is_url {
                return wrong("etcd", endpoint, "a URL such as http://10.0.0.1:2379");
            }
        }
        if !self.prefix.starts_with('/') || self.prefix.contains("$$") {
            return wrong("etcd_prefix", &self.prefix, "a path that begins with a slash, without `$$`");
        }
        if !(2..=600).contains(&self.lease_ttl.as_secs()) {
            return wrong("etcd_ttl", &format!("{:?}", self.lease_ttl), "2 s to 10 min");
        }
        Ok(())
    }
}

#[cfg(all(test, feature = "etcd"))]
mod tests {
    use super::*;

    #[test]
    fn wrong_settings_are_refused_before_any_connection() {
        EtcdConfig::new(["http://127.0.0.1:2379", "https://etcd.example:2379"]).check().unwrap();
        let error = EtcdConfig::new(["127.0.0.1:2379"]).check().unwrap_err().to_string();
        assert!(error.contains("127.0.0.1:2379") && error.contains("http://10.0.0.1:2379"), "{error}");
        assert!(EtcdConfig::new(Vec::<String>::new()).check().is_err());
        let config =
            EtcdConfig { user: Some(("me".into(), "canary".into())), ..EtcdConfig::new(["http://me:canary@h:1"]) };
        assert!(!config.check().unwrap_err().to_string().contains("canary"));
        assert!(!format!("{:?}", EtcdConfig { endpoints: Vec::new(), ..config }).contains("canary"));
        assert!(EtcdConfig { prefix: "datad".into(), ..EtcdConfig::new(["http://h:1"]) }.check().is_err());
        assert!(EtcdConfig { lease_ttl: Duration::ZERO, ..EtcdConfig::new(["http://h:1"]) }.check().is_err());
    }
}
