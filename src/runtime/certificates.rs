//! The expiry dates of all certificates that a node depends on.

use std::{sync::Arc, time::Duration};

use rustls::pki_types::{CertificateDer, pem::PemObject};
use tokio::sync::watch;

use crate::{
    core::health::{CertificateKind, Concern, Expiries},
    syntax::{decode_pem, x509::expiry_times},
    world::World,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const DAY_SECONDS: u64 = 24 * 3600;

pub(crate) struct Certificates {
    world: Arc<dyn World>,
    all: watch::Sender<Vec<Expiries>>,
}

impl Certificates {
    pub(super) fn new(world: Arc<dyn World>) -> Self {
        Self { world, all: watch::Sender::default() }
    }

    /// Replaces the dates of the kinds in `files`.
    pub(crate) fn replace_all(&self, files: Vec<Expiries>) {
        self.all.send_modify(|all| {
            all.retain(|known| files.iter().all(|file| file.kind != known.kind));
            all.extend(files);
        });
    }

    pub(crate) fn replace_pem(&self, kind: CertificateKind, pem: &[u8]) {
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(&decode_pem(pem)).flatten().collect();
        self.replace_all(vec![Expiries { kind, times: expiry_times(&certificates) }]);
    }

    /// Keeps the dates of a file current. Never returns.
    #[cfg(feature = "etcd-coordination")]
    pub(crate) async fn follow_file(&self, kind: CertificateKind, file: &std::path::Path) {
        loop {
            if let Ok(pem) = tokio::fs::read(file).await {
                self.replace_pem(kind, &pem);
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the next expiry of each kind, in seconds since the Unix epoch.
    pub(crate) fn earliest(&self) -> Vec<(CertificateKind, u64)> {
        self.all.borrow().iter().filter_map(|file| Some((file.kind, file.earliest(self.now())?))).collect()
    }

    pub(crate) fn concerns(&self) -> Vec<Concern> {
        self.all.borrow().iter().filter_map(|file| file.concern(self.now())).collect()
    }

    /// Logs each warning when it arises, and then once a day. Never returns.
    pub(crate) async fn log_expiries(&self) {
        let mut changes = self.all.subscribe();
        let mut logged = Vec::new();
        loop {
            let now = self.now();
            let day = now / DAY_SECONDS;
            let due: Vec<_> =
                changes.borrow_and_update().iter().filter_map(|file| Some((day, file.warning(now)?))).collect();
            for (_, warning) in due.iter().filter(|entry| !logged.contains(*entry)) {
                tracing::warn!("{warning}; renew it");
            }
            logged = due;
            let _ = tokio::time::timeout(CHECK_INTERVAL, changes.changed()).await;
        }
    }

    fn now(&self) -> u64 {
        self.world.unix_ms() / 1_000
    }
}
