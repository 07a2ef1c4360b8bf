//! Downloads the first pack of a mirror through the pack cache, so that full clones read it while it arrives.
//!
//! ```text
//!   the origin --> spool --> git index-pack --> the mirror
//!                    '-----> each client that wants exactly the listed branches and tags
//! ```
//!
//! If anything is unusual, `git clone` creates the mirror instead.
//!
//! A full clone of only some branches waits for the mirror. So does one that arrives after the pack cache has dropped the start of
//! the pack.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt, TryStreamExt, future::ready, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};

use super::{offers::WantsDigest, receive::Completeness, store::Mirrors, transfer::Transfer};
use crate::{
    key::Key,
    provider::{Body, ServeError, UpdateContext, UpdateError, body},
    providers::{
        git::{
            origin::{discovery::VERSION_2, template::Remote},
            protocol::{
                coverage,
                fetch::FetchRequest,
                object::ObjectId,
                pack_request::{self, Negotiation},
                packets::{PACKFILE, REQUEST_BYTES_MAX},
                plan::{Broken, Overtaken, Plan},
                references::References,
            },
            serve::pack_cache::CacheKey,
        },
        key_store::StagingDir,
        programs::Priority,
    },
};

impl Mirrors {
    /// Creates a repository with the branches and tags of the latest listing. Returns `None` if `git clone` has to do it.
    pub(super) async fn stage_listed(
        &self,
        key: &Key,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<Option<StagingDir>, UpdateError> {
        let scope = coverage::initial();
        let is_unsupported = || self.origin.speaks_version_2(remote) == Some(false);
        let listed = match self.findings.first_listing(key, &scope) {
            _ if is_unsupported() => return Ok(None),
            Some(listed) => listed,
            None => self.list(key, remote, &scope, &|_| context.note_work()).await?.references,
        };
        let empty = References::default();
        let plan = Plan::update(&empty, &listed, &scope, &Overtaken::none(), &Broken::new());
        let wants = plan.wants(&empty);
        let ids = Vec::from_iter(wants.iter().copied());
        let is_usual = !ids.is_empty() && listed.head.is_some() && plan.skipped.is_empty();
        if !is_usual || is_unsupported() {
            return Ok(None);
        }
        let Some(fetch) = request_for(&ids) else { return Ok(None) };
        let staging = self.store.staging()?;
        let (response, ()) = tokio::try_join!(biased;
            self.origin.relay(remote, fetch).map(|response| Ok(response.ok())),
            self.init(staging.path(), ids[0].format()),
        )?;
        let Some(response) = response else { return Ok(None) };
        // That of an earlier attempt may be broken.
        self.pack_cache.forget_response(&self.first_pack_key(key));
        let Ok(response) = self.spool(key, Ok(response)).await else { return Ok(None) };
        let transfer = Transfer::new(self, staging.path(), remote, context);
        let scratch = transfer.scratch(&ids, &BTreeSet::new()).await?;
        let receive = async {
            let Ok(pack) = transfer.pack_in(response).await else { return Ok(None) };
            let _offer = self.first_packs.offer(key, wants);
            transfer.store_pack(&scratch, pack, &ids, Completeness::SelfContained).await
        };
        let Some(outcome) = self.monitored(receive, scratch.path(), context).await? else { return Ok(None) };
        transfer.publish(scratch, outcome).await?;
        let ours = self.read(staging.path()).await?;
        self.write_staged(staging.path(), ours, plan).await?;
        Ok(Some(staging))
    }

    /// Waits for the first pack of `key`, and returns it as the response to `fetch` if it has the same `wants`.
    pub(crate) async fn read_first_pack(
        &self,
        key: &Key,
        fetch: &FetchRequest,
        wants: WantsDigest,
    ) -> Option<Response<Body>> {
        let opening = fetch.opening_of_whole_pack()?;
        if !self.first_packs.will_have(key, wants).await {
            return None;
        }
        let gone = ServeError::shortage("the start of the first pack is not kept any more");
        let (head, mut rest) = self.spool(key, Err(gone)).await.ok()?.into_parts();
        let mut start = BytesMut::new();
        while start.len() < PACKFILE.len() {
            start.extend_from_slice(&rest.frame().await?.ok()?.into_data().ok()?);
        }
        let start = Bytes::from([opening, start.strip_prefix(PACKFILE)?].concat());
        let chunks = stream::once(ready(Ok(start))).chain(rest.into_data_stream());
        Some(Response::from_parts(head, body(StreamBody::new(chunks.map_ok(Frame::data)))))
    }

    /// Returns a reader of the first pack. `response` is used if the pack cache has none.
    async fn spool(
        &self,
        key: &Key,
        response: Result<Response<Body>, ServeError>,
    ) -> Result<Response<Body>, ServeError> {
        self.pack_cache.share(self.first_pack_key(key), || Priority::Normal, None, ready(response).boxed()).await
    }

    fn first_pack_key(&self, key: &Key) -> CacheKey {
        CacheKey::immutable(&self.store.key_dir(key), "the first pack")
    }
}

fn request_for(wants: &[ObjectId]) -> Option<FetchRequest> {
    let (head, ()) = Request::post("/").header(VERSION_2.0, VERSION_2.1).body(()).ok()?.into_parts();
    let command = pack_request::encode(wants, &BTreeSet::new(), Negotiation::Done);
    FetchRequest::read_within(&head, &command, REQUEST_BYTES_MAX as u64)
}
