//! Validates the settings before the node starts, and locks its data folder.

use std::{
    fs::{self, File},
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, anyhow};
use datad_gossip::{
    Credentials, Node,
    admin::CertificateKind,
    config::NodeConfig,
    gateway::{AccessLog, Certificate, OriginRights, Rights},
    key::NodeName,
    providers::AllowList,
};
use rustix::fs::{FlockOperation, flock};

use super::{
    admin,
    auth::Auth,
    exposure::Exposure,
    failure::Failure,
    key_patterns, log,
    provider::{Origin, Upstream},
    secret,
    settings::{PORT, Settings},
};

const SHUTDOWN_DELAY: Duration = Duration::from_secs(2);

/// The validated settings.
pub(super) struct Plan {
    pub(super) name: NodeName,
    pub(super) config: NodeConfig,
    #[cfg(feature = "etcd")]
    pub(super) etcd: Option<datad_gossip::etcd::EtcdConfig>,
    pub(super) credentials: Credentials,
    pub(super) origin: Origin,
    pub(super) allow: AllowList,
    pub(super) upstream: Upstream,
    pub(super) except: Vec<PathBuf>,
    pub(super) data: PathBuf,
    pub(super) http: SocketAddr,
    /// The HTTPS certificate. `None` means plain HTTP.
    pub(super) certificate: Option<Certificate>,
    /// The certificates that the node does not read itself.
    certificate_files: Vec<(CertificateKind, PathBuf)>,
    /// Access rules. `None` lets every client read everything.
    pub(super) rights: Option<Rights>,
    /// Set if origins authorize reads.
    pub(super) origin_rights: Option<OriginRights>,
    /// Whether clients need no authentication.
    pub(super) is_open: bool,
    pub(super) exposure: Exposure,
    pub(super) advertise_http: Option<String>,
    pub(super) admin_token_file: Option<PathBuf>,
    pub(super) webhook_secret_file: Option<PathBuf>,
    pub(super) host_names: Vec<String>,
    pub(super) requests_max: Option<usize>,
    pub(super) client_requests: Option<usize>,
    pub(super) client_new_keys: Option<usize>,
    pub(super) client_bytes_per_second: Option<u64>,
    /// The log filter of the settings file.
    pub(super) log: Option<String>,
    pub(super) shutdown_timeout: Duration,
    pub(super) shutdown_delay: Duration,
    pub(super) is_child: bool,
    pub(super) is_offline: bool,
    pub(super) access_log: Option<PathBuf>,
    pub(super) public_url: Option<url::Url>,
}

/// The secrets of the gateway.
pub(super) struct Secrets {
    pub(super) admin_token: String,
    pub(super) webhook: Option<String>,
}

impl Plan {
    /// Returns the URL scheme for clients.
    pub(super) fn scheme(&self) -> &'static str {
        if self.certificate.is_some() { "https" } else { "http" }
    }

    /// Has the node warn of the expiry of these settings' certificates.
    pub(super) fn monitor_certificates(&self, node: &Node) {
        for (kind, file) in &self.certificate_files {
            // The files were checked with the settings.
            node.client().monitor_certificates(*kind, &fs::read(file).unwrap_or_default());
        }
    }

    /// Reads the gateway's secrets, generating an admin token if there is none.
    pub(super) fn secrets(&self) -> anyhow::Result<Secrets> {
        Ok(Secrets {
            admin_token: secret::read_token(&admin::token_file(&self.data, self.admin_token_file.as_deref())?)?,
            webhook: self.webhook_secret_file.as_deref().map(secret::read).transpose()?,
        })
    }

    pub(super) fn open_access_log(&self) -> anyhow::Result<Option<AccessLog>> {
        let open = |path: &PathBuf| {
            AccessLog::open(path).with_context(|| format!("cannot open the access log {}", path.display()))
        };
        self.access_log.as_ref().map(open).transpose()
    }

    pub(super) fn of(Settings { mut node, own }: Settings) -> Result<Self, Failure> {
        let data = own.data.clone().ok_or_else(|| Failure::Usage("no data folder: set --data".into()))?;
        // Fail early. These are read again when the node starts.
        own.admin_token_file.as_deref().map(secret::read_token).transpose()?;
        own.webhook_secret_file.as_deref().map(secret::read).transpose()?;
        own.log.as_deref().map(log::parse).transpose().map_err(Failure::Usage)?;
        let listens_everywhere = node.advertise.unwrap_or(node.listen).ip().is_unspecified();
        let public_host = own.provider.web.public_url.as_ref().and_then(|url| url.host_str()).map(str::to_owned);
        let is_offline = own.offline.unwrap_or_default();
        node.refresh.retain(|_, _| !is_offline);
        let certificate_files = [
            (CertificateKind::Https, &own.http_tls_cert),
            (CertificateKind::ClientCa, &own.http_tls_client_ca),
            (CertificateKind::OriginCa, &own.provider.origin_ca),
        ];
        let plan = Self {
            name: own.node_name()?,
            config: node,
            #[cfg(feature = "etcd")]
            etcd: own.etcd.config()?,
            origin: own.origin()?,
            credentials: own.credentials()?,
            certificate: own.certificate()?,
            certificate_files: certificate_files
                .into_iter()
                .filter_map(|(kind, file)| Some((kind, file.clone()?)))
                .collect(),
            rights: own.auth.rights(&own.provider)?,
            origin_rights: own.auth.origin_rights(&own.provider)?,
            is_open: own.auth.auth.unwrap_or_default() == Auth::None && own.http_tls_client_ca.is_none(),
            exposure: Exposure::of(&own),
            allow: AllowList::new(key_patterns::allowed(&own.provider)),
            http: own.http.unwrap_or(SocketAddr::from(([127, 0, 0, 1], PORT))),
            upstream: own.provider.upstream()?.with_rights(own.auth.auth.unwrap_or_default() != Auth::None),
            except: own.secrets().chain(own.access_log.as_deref()).map(Path::to_owned).collect(),
            advertise_http: own.advertise_http,
            admin_token_file: own.admin_token_file,
            webhook_secret_file: own.webhook_secret_file,
            host_names: own.host_names.into_iter().flatten().chain(public_host).collect(),
            requests_max: own.requests_max,
            client_requests: own.client_requests,
            client_new_keys: own.client_new_keys,
            client_bytes_per_second: own.client_bytes_per_second,
            log: own.log,
            shutdown_timeout: own.shutdown_timeout.unwrap_or(Node::SHUTDOWN_TIMEOUT),
            shutdown_delay: own.shutdown_delay.unwrap_or(SHUTDOWN_DELAY),
            is_child: false,
            is_offline,
            access_log: own.access_log,
            public_url: own.provider.web.public_url,
            data,
        };
        if listens_everywhere && plan.config.seeds.is_empty() {
            let listen = plan.config.listen;
            return Err(Failure::Usage(format!(
                "cannot advertise the wildcard address {listen} to other nodes; set --advertise, --listen or \
                 --seed"
            )));
        }
        if is_offline && plan.origin_rights.is_some() {
            return Err(Failure::Usage(
                "--auth origin asks the origin, which --offline forbids; use --auth tokens".into(),
            ));
        }
        plan.exposure.check(&plan.origin, &plan.upstream)?;
        Ok(plan)
    }
}

/// Locks the data folder for this process. The kernel releases the lock on exit.
pub(crate) fn lock(data: &Path) -> anyhow::Result<File> {
    let folder = data.display();
    fs::create_dir_all(data).with_context(|| format!("cannot create the data folder {folder}"))?;
    // A file of that name may be the user's, so it is not emptied.
    let file = File::options().create(true).append(true).open(data.join("lock"));
    let file = file.with_context(|| format!("cannot use the data folder {folder}"))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(anyhow!(
            "the data folder {folder} is in use by another process; stop it, or choose another with --data"
        )),
        Err(error) => Err(anyhow!("cannot lock the data folder {folder}: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_folder_belongs_to_one_process_at_a_time() {
        let folder = tempfile::tempdir().unwrap();
        let held = lock(&folder.path().join("data")).unwrap();
        let error = lock(&folder.path().join("data")).unwrap_err().to_string();
        assert!(error.contains("in use") && error.contains("--data"), "{error}");
        drop(held);
        lock(&folder.path().join("data")).unwrap();
    }
}
