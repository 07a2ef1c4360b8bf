//! The `--etcd` options.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use datad_gossip::{etcd::EtcdConfig, internal::syntax::parse_duration};
use serde::{Deserialize, Serialize};

use super::{failure::Failure, secret};

#[derive(Args, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct EtcdOptions {
    /// Comma-separated `http://` or `https://` URLs of the etcd members. All nodes must use the same etcd
    #[arg(long, env = "DATAD_ETCD", value_name = "URL", value_delimiter = ',')]
    pub(crate) etcd: Option<Vec<String>>,
    /// Prefix of the cluster's keys in etcd [default: /datad/]
    #[arg(long, env = "DATAD_ETCD_PREFIX", value_name = "PREFIX")]
    pub(crate) etcd_prefix: Option<String>,
    /// Lease TTL, after which an unresponsive node is considered dead, 2s to 10m [default: 10s]
    #[arg(long, env = "DATAD_ETCD_TTL", value_name = "TIME", value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    pub(crate) etcd_ttl: Option<Duration>,
    /// Name of the etcd user
    #[arg(long, env = "DATAD_ETCD_USER", value_name = "NAME")]
    pub(crate) etcd_user: Option<String>,
    /// File containing the etcd user's password
    #[arg(long, env = "DATAD_ETCD_PASSWORD_FILE", value_name = "FILE")]
    pub(crate) etcd_password_file: Option<PathBuf>,
    /// CA certificates (PEM) for verifying etcd [default: the system's]
    #[arg(long, env = "DATAD_ETCD_CA", value_name = "FILE")]
    pub(crate) etcd_ca: Option<PathBuf>,
    /// Client certificate (PEM) for etcd
    #[arg(long, env = "DATAD_ETCD_CERT", value_name = "FILE")]
    pub(crate) etcd_cert: Option<PathBuf>,
    /// Private key (PEM) for --etcd-cert
    #[arg(long, env = "DATAD_ETCD_KEY", value_name = "FILE")]
    pub(crate) etcd_key: Option<PathBuf>,
}

impl EtcdOptions {
    /// Returns the etcd configuration, or `None` for gossip.
    pub(crate) fn config(&self) -> Result<Option<EtcdConfig>, Failure> {
        let wrong = |what: &str| Err(Failure::Usage(what.to_owned()));
        let others = [&self.etcd_user, &self.etcd_prefix].into_iter().any(Option::is_some)
            || self.etcd_ttl.is_some()
            || self.secrets().next().is_some()
            || [&self.etcd_ca, &self.etcd_cert].into_iter().any(Option::is_some);
        let Some(endpoints) = &self.etcd else {
            return if others { wrong("the --etcd-* options require --etcd URL") } else { Ok(None) };
        };
        let mut config = EtcdConfig::new(endpoints);
        if let Some(prefix) = &self.etcd_prefix {
            config.prefix.clone_from(prefix);
        }
        config.lease_ttl = self.etcd_ttl.unwrap_or(config.lease_ttl);
        config.user = match (&self.etcd_user, &self.etcd_password_file) {
            (Some(user), Some(file)) => Some((user.clone(), secret::read(file)?)),
            (None, None) => None,
            _ => return wrong("--etcd-user and --etcd-password-file must be set together"),
        };
        config.tls.authority.clone_from(&self.etcd_ca);
        config.tls.identity = match (&self.etcd_cert, &self.etcd_key) {
            (Some(certificate), Some(key)) => {
                secret::check(key)?;
                Some((certificate.clone(), key.clone()))
            }
            (None, None) => None,
            _ => return wrong("--etcd-cert and --etcd-key must be set together"),
        };
        config.check().map_err(|error| Failure::Usage(error.to_string()))?;
        Ok(Some(config))
    }

    /// Lists the files that must never be served, even if they lie inside a directory origin.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.etcd_password_file, &self.etcd_key].into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_that_belong_together_are_required_together() {
        assert!(EtcdOptions::default().config().unwrap().is_none());
        let etcd = Some(vec!["http://a:1".to_owned(), "http://b:1".to_owned()]);
        let config = EtcdOptions { etcd: etcd.clone(), ..EtcdOptions::default() }.config().unwrap().unwrap();
        assert_eq!((config.endpoints.len(), config.prefix.as_str()), (2, "/datad/"));
        for wrong in [
            EtcdOptions { etcd_prefix: Some("/x/".into()), ..EtcdOptions::default() },
            EtcdOptions { etcd_cert: Some("c".into()), ..EtcdOptions::default() },
            EtcdOptions { etcd: etcd.clone(), etcd_user: Some("u".into()), ..EtcdOptions::default() },
            EtcdOptions { etcd: etcd.clone(), etcd_cert: Some("c".into()), ..EtcdOptions::default() },
            EtcdOptions { etcd, etcd_ttl: Some(Duration::from_millis(1)), ..EtcdOptions::default() },
            EtcdOptions { etcd: Some(vec!["a:1".into()]), ..EtcdOptions::default() },
        ] {
            assert!(matches!(wrong.config(), Err(Failure::Usage(_))));
        }
    }
}
