//! Adds to a new mirror what clients got from the origin during its clone, so that their requests also work in an outage.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::UNIX_EPOCH,
};

use super::{
    by_id::hidden_refs,
    pending::{Promised, Registration},
    store::Mirrors,
    transfer::Transfer,
};
use crate::providers::git::protocol::bases::bases;
use crate::{
    key::Key,
    provider::{Scope, UpdateError},
    providers::git::protocol::{
        object::{Kind, ObjectId},
        plan::{Broken, Plan},
        references::{Edits, References},
    },
};

/// The rounds during which clients are still served from the origin. The first may fetch all pull requests.
const OPEN_ROUNDS: usize = 3;

impl Mirrors {
    /// A failure does not hold back the mirror: a later request fetches what is missing.
    pub(super) async fn catch_up(&self, key: &Key, transfer: &Transfer<'_>, registration: Registration<'_>) {
        for _ in 0..OPEN_ROUNDS {
            self.fulfil(key, transfer, registration.take()).await;
        }
        self.fulfil(key, transfer, registration.close()).await;
    }

    async fn fulfil(&self, key: &Key, transfer: &Transfer<'_>, promised: Promised) {
        if !promised.listings.is_empty()
            && let Err(error) = self.add_listed(key, transfer, promised.listings).await
        {
            tracing::debug!(%key, %error, "the new mirror may lack references that clients have seen");
        }
        if !promised.wants.is_empty()
            && let Err(error) = self.add_relayed(key, transfer, promised.wants.into_values().collect()).await
        {
            tracing::warn!(%key, %error, "the new mirror may lack commits that clients have fetched");
        }
        self.objects.invalidate(transfer.folder);
    }

    async fn add_listed(
        &self,
        key: &Key,
        transfer: &Transfer<'_>,
        mut served: BTreeMap<Scope, References>,
    ) -> Result<(), UpdateError> {
        let ours = self.read(transfer.folder).await?;
        served.retain(|scope, theirs| !Plan::update(&ours, theirs, scope, &Scope::none(), &Broken::new()).is_empty());
        if served.is_empty() {
            return Ok(());
        }
        self.sync_staged(key, transfer, &served.keys().flat_map(Scope::prefixes).collect(), None).await
    }

    /// Fetches the objects of each request, and gives a hidden reference to those that no other may reach.
    async fn add_relayed(
        &self,
        key: &Key,
        transfer: &Transfer<'_>,
        requests: BTreeSet<Vec<ObjectId>>,
    ) -> Result<(), UpdateError> {
        let ours = self.read(transfer.folder).await?;
        let tips = ours.ids();
        let mut kept = Vec::new();
        for mut wants in requests {
            wants.retain(|id| !tips.contains(id));
            let infos = self
                .objects
                .infos(transfer.folder, &wants)
                .await
                .map_err(|error| UpdateError::Failed(error.to_string()))?;
            let mut missing = Vec::new();
            for (id, info) in wants.into_iter().zip(infos) {
                match info.map(|info| info.kind) {
                    None => missing.push(id),
                    Some(Kind::Commit | Kind::Tag) => kept.push(id),
                    Some(Kind::Tree | Kind::Blob) => {}
                }
            }
            if missing.is_empty() {
                continue;
            }
            match transfer.fetch(&missing, &bases(&ours, &Edits::new())).await?.checked() {
                Ok(_) => kept.extend(missing),
                Err(error) => {
                    tracing::warn!(%key, id = %missing[0], %error, "cannot mirror a commit that a client has fetched")
                }
            }
        }
        if kept.is_empty() {
            return Ok(());
        }
        let now = self.store.durable.system().now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.write_staged(transfer.folder, ours, Plan { edits: hidden_refs(&kept, now), ..Plan::default() }).await
    }
}
