//! Makes a mirror identical to that of a peer, which sends its stored references without running git.

use http::{HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, Limited};

use super::{
    commit::Locked,
    store::Mirrors,
    sync::{SyncError, check_format},
    transfer::{BATCH_IDS, Transfer},
};
use crate::providers::git::protocol::bases::OTHERS_MAX;
use crate::providers::git::protocol::bases::bases;
use crate::{
    key::{Key, NodeName},
    provider::{AtLeast, Body, BoxError, ServeError, UpdateContext, UpdateError, VERSION, empty, full},
    providers::git::{
        origin::template::{Remote, url_encoded},
        protocol::{
            object::split_once,
            plan::Plan,
            references::{Head, REFERENCES_BYTES_MAX, References},
        },
    },
};

/// The file `HEAD`, followed by the records of `packed-refs`.
pub(crate) const STORED_REFERENCES: HeaderValue = HeaderValue::from_static("application/x-datad-references");

impl Mirrors {
    pub(crate) async fn export_references(&self, key: &Key) -> Result<Response<Body>, ServeError> {
        let Locked { ours, version, .. } =
            self.lock(key).await.map_err(|error| ServeError::Suspect(error.to_string()))?;
        let head = ours.head.as_ref().map_or_else(|| b"\n".to_vec(), Head::to_file);
        let mut response = Response::new(full([&head[..], ours.records()].concat()));
        response
            .headers_mut()
            .extend([(header::CONTENT_TYPE, STORED_REFERENCES), (VERSION, AtLeast::Version(version).to_value())]);
        Ok(response)
    }

    /// Returns whether the mirror changed.
    pub(super) async fn replicate(
        &self,
        key: &Key,
        peer: &NodeName,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<bool, SyncError> {
        let activity = self.activities.of(key);
        let _objects = activity.objects.read().await;
        let Locked { ours, version, .. } = self.lock(key).await?;
        let folder = self.store.key_dir(key);
        let transfer = Transfer { peer: Some((peer, key)), ..Transfer::new(self, &folder, remote, context) };
        let plan = self.fetch_from_peer(key, peer, &transfer, &ours).await?;
        let locked = self.lock(key).await?;
        let changed = !plan.is_empty();
        if !locked.version.is_same_data(version) {
            // An update from the origin has overtaken this copy.
            return Ok(false);
        }
        self.commit(key, locked, plan, context.version([])).await?;
        Ok(changed)
    }

    /// Fetches the objects that `ours` lacks, and returns the changes to its references.
    pub(super) async fn fetch_from_peer(
        &self,
        key: &Key,
        peer: &NodeName,
        transfer: &Transfer<'_>,
        ours: &References,
    ) -> Result<Plan, SyncError> {
        let theirs = stored_references(key, peer, transfer.context).await;
        let theirs = theirs.map_err(|error| UpdateError::Unavailable(error.to_string()))?;
        check_format(ours, &theirs)?;
        let plan = Plan::copy(ours, &theirs);
        let wants = Vec::from_iter(plan.wants(ours));
        let mut bases = bases(ours, &plan.edits);
        for ids in wants.chunks(BATCH_IDS) {
            transfer.fetch(ids, &bases).await?.checked()?;
            bases.extend(ids.iter().take(OTHERS_MAX));
        }
        Ok(plan)
    }
}

async fn stored_references(key: &Key, peer: &NodeName, context: &UpdateContext) -> Result<References, BoxError> {
    let request = Request::get(format!("/{}.git/info/refs?service=git-upload-pack", url_encoded(key)));
    let request = request.header("git-protocol", "version=2").header(header::ACCEPT, STORED_REFERENCES).body(empty())?;
    let response = context.fetch(peer, key, request).await?;
    if response.headers().get(header::CONTENT_TYPE) != Some(&STORED_REFERENCES) {
        return Err(format!("{peer} has not listed its references: {}", response.status()).into());
    }
    let bytes = Limited::new(response.into_body(), 2 * REFERENCES_BYTES_MAX).collect().await?.to_bytes();
    let (head, records) = split_once(&bytes, b'\n').ok_or("the peer's references are malformed")?;
    Ok(References::new(Head::parse(head), bytes.slice_ref(records)))
}
