//! The `migrate` command: imports keys and pins from etcd, after the nodes have switched to gossip.
//!
//! Nodes that kept their disks bring their keys and pins along. This command adds the missing pins, then fetches the
//! keys that no node holds.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::atomic::{AtomicUsize, Ordering},
};

use anyhow::{Context, anyhow};
use clap::Args;
use datad_gossip::{
    admin::Pin,
    etcd::{recorded_pins, registered_keys},
    internal::{api, counted},
    key::Key,
};
use futures::StreamExt;
use http::Method;
use serde_json::{Value, json};

use super::{
    ask::typed,
    endpoint::{Endpoint, in_path},
    etcd::EtcdOptions,
    failure::Failure,
    keys::each_page,
    output,
    progress::with_progress,
};

/// Maximum concurrent fetches.
const CONCURRENCY: usize = 8;

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Migrate {
    /// URLs of the etcd members to read from; nothing in etcd is changed
    #[arg(long, env = "DATAD_FROM_ETCD", value_name = "URL", value_delimiter = ',', required = true)]
    from_etcd: Vec<String>,
    /// Prefix of the cluster's keys in etcd [default: /datad/]
    #[arg(long, env = "DATAD_ETCD_PREFIX", value_name = "PREFIX")]
    etcd_prefix: Option<String>,
    /// Name of the etcd user
    #[arg(long, env = "DATAD_ETCD_USER", value_name = "NAME")]
    etcd_user: Option<String>,
    /// File containing the etcd user's password
    #[arg(long, env = "DATAD_ETCD_PASSWORD_FILE", value_name = "FILE")]
    etcd_password_file: Option<PathBuf>,
    /// CA certificates (PEM) for verifying etcd [default: the system's]
    #[arg(long, env = "DATAD_ETCD_CA", value_name = "FILE")]
    etcd_ca: Option<PathBuf>,
    /// Client certificate (PEM) for etcd
    #[arg(long, env = "DATAD_ETCD_CERT", value_name = "FILE")]
    etcd_cert: Option<PathBuf>,
    /// Private key (PEM) for --etcd-cert
    #[arg(long, env = "DATAD_ETCD_KEY", value_name = "FILE")]
    etcd_key: Option<PathBuf>,
    #[command(flatten)]
    endpoint: Endpoint,
    /// Print JSON
    #[arg(long, env = "DATAD_JSON")]
    json: bool,
}

const EXAMPLES: &str = "\
To move a cluster from etcd to gossip without downtime:
  1. Restart each node in turn with the same --data, without --etcd, and
     with the nodes already moved as --seed.
  2. Import the remaining pins and keys. Repeat until none fails:
     datad-gossip migrate --from-etcd http://10.0.0.1:2379 \\
         --at http://any-node:8400
Existing pins are kept. Older registry layouts are also read. etcd is not modified.";

impl Migrate {
    fn etcd(&self) -> EtcdOptions {
        EtcdOptions {
            etcd: Some(self.from_etcd.clone()),
            etcd_prefix: self.etcd_prefix.clone(),
            etcd_ttl: None,
            etcd_user: self.etcd_user.clone(),
            etcd_password_file: self.etcd_password_file.clone(),
            etcd_ca: self.etcd_ca.clone(),
            etcd_cert: self.etcd_cert.clone(),
            etcd_key: self.etcd_key.clone(),
        }
    }
}

/// Adds the pins and fetches the keys that only etcd knows. Fails if any of them fails.
pub(super) async fn run(migrate: &Migrate) -> Result<(), Failure> {
    let etcd = migrate.etcd().config()?.expect("it has a URL");
    let pins = recorded_pins(&etcd).await.map_err(anyhow::Error::from)?;
    let pinned = add_missing_pins(migrate, &pins).await?;
    let mut registered = registered_keys(&etcd).await.map_err(anyhow::Error::from)?;
    let total = registered.len();
    let mut known: BTreeSet<Key> = BTreeSet::new();
    each_page(&migrate.endpoint, "", |page| {
        known.extend(page);
        Ok(())
    })
    .await?;
    registered.retain(|key| !known.contains(key));
    let missing = registered.len();
    let completed = &AtomicUsize::new(0);
    let fetched = futures::stream::iter(&registered).map(|key| async move {
        let failed = fetch(migrate, key).await.err().map(|error| format!("{key}: {error:#}"));
        completed.fetch_add(1, Ordering::Relaxed);
        failed
    });
    let failed = fetched.buffer_unordered(CONCURRENCY).filter_map(std::future::ready).collect::<Vec<String>>();
    let so_far = async || Some(format!("{} of {}", completed.load(Ordering::Relaxed), counted(missing, "key", "keys")));
    let failed = with_progress(failed, so_far).await;
    for failed in failed.iter() {
        output::stderr_line(failed);
    }
    let failed = failed.len();
    if migrate.json {
        let document = json!({
            "registered": total, "fetched": missing - failed, "failed": failed,
            "pins": pins.len(), "pinned": pinned,
        });
        output::line(&document.to_string())?;
    } else {
        output::line(&format!("{} in etcd; {pinned} added", counted(pins.len(), "pin", "pins")))?;
        output::line(&format!(
            "{} in etcd; {} fetched, {failed} failed",
            counted(total, "key", "keys"),
            missing - failed
        ))?;
    }
    match failed {
        0 => Ok(()),
        _ => {
            Err(anyhow!("{} could not be fetched; retry when the origin is available", counted(failed, "key", "keys"))
                .into())
        }
    }
}

/// Adds the pins that the cluster lacks, and returns their number.
async fn add_missing_pins(migrate: &Migrate, pins: &[Pin]) -> anyhow::Result<usize> {
    let known: Vec<api::Pin> = typed(migrate.endpoint.get("pins", &[]).await?)?;
    let known: BTreeSet<&Key> = known.iter().map(|pin| &pin.key).collect();
    let mut set = 0;
    for Pin { key, replicas, .. } in pins.iter().filter(|pin| !known.contains(&pin.key)) {
        let query = [("replicas", &*replicas.to_string())];
        let path = format!("pins/{}", in_path(key));
        let put = migrate.endpoint.change(Method::PUT, &path, &query);
        let _: Value = put.await.with_context(|| format!("cannot pin {key}"))?;
        set += 1;
    }
    Ok(set)
}

async fn fetch(migrate: &Migrate, key: &Key) -> anyhow::Result<()> {
    let path = format!("update/{}", in_path(key));
    let _: Value = migrate.endpoint.change(Method::POST, &path, &[("wait", "true")]).await?;
    Ok(())
}
