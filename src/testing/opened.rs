//! A provider under test, with checked wrappers for its methods.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use http_body_util::BodyExt;

use super::{
    crash::TempFolder,
    peers::Peers,
    rules::{BrokenRule, Rule, expect},
    suite::ProviderSuite,
};
use crate::{
    key::{Key, NodeName},
    provider::{DataVersion, PeerFetch, Provider, ServeError, UpdateContext, UpdateError, UpdateReason},
};

pub(super) struct Opened<'s> {
    suite: &'s ProviderSuite,
    pub(super) provider: Arc<dyn Provider>,
    folder: TempFolder,
}

/// Returns the context for an update without peers.
pub(super) fn from_origin() -> UpdateContext {
    from_peers(&[], &Peers::new([]))
}

pub(super) fn from_peers(names: &[&str], peers: &Arc<Peers>) -> UpdateContext {
    let names = names.iter().map(|name| NodeName::new(*name).expect("a valid name")).collect();
    UpdateContext::new(UpdateReason::Request, names, Arc::clone(peers) as Arc<dyn PeerFetch>)
}

impl ProviderSuite {
    /// Opens the provider on an empty folder.
    pub(super) async fn open_empty(&self) -> Result<Opened<'_>, BrokenRule> {
        self.open_on(TempFolder::new().expect("the folder for temporary files is writable")).await
    }

    pub(super) async fn open_on(&self, folder: TempFolder) -> Result<Opened<'_>, BrokenRule> {
        let path = folder.path().to_owned();
        let provider = self.within("opening the provider", async { (self.make)(path).await }).await?;
        Ok(Opened { suite: self, provider, folder })
    }
}

impl Opened<'_> {
    /// Snapshots the folder as a crash would leave it, if possible.
    pub(super) fn crash_snapshot(&self) -> Option<TempFolder> {
        self.folder.crash_snapshot().expect("the folder for temporary files is writable")
    }

    pub(super) async fn update(
        &self,
        key: &Key,
        mut context: UpdateContext,
    ) -> Result<Result<(), UpdateError>, BrokenRule> {
        context.hides_built_in = !self.provider.is_built_in(key);
        self.suite.within(&format!("update({key})"), self.provider.update(key, context)).await
    }

    /// Fetches a key that the origin has.
    pub(super) async fn fetch(&self, key: &Key) -> Result<(), BrokenRule> {
        let updated = self.update(key, from_origin()).await?;
        let expected = || format!("update({key}) without peers fetches it; name keys that your origin has with `keys`");
        expect(updated.is_ok(), Rule::FetchesFromOrigin, expected, || format!("{updated:?}"))
    }

    pub(super) async fn has(&self, key: &Key) -> Result<bool, BrokenRule> {
        let has = self.suite.within(&format!("has({key})"), self.provider.has(key)).await?;
        has.map_err(|error| Rule::KnowsWhatItHas.broken(format!("has({key}) succeeds"), format!("an error: {error}")))
    }

    pub(super) async fn version(&self, key: &Key) -> Result<Option<DataVersion>, BrokenRule> {
        let version = self.suite.within(&format!("version({key})"), self.provider.version(key)).await?;
        let broken = |error| Rule::KeepsVersions.broken(format!("the version of {key}"), format!("an error: {error}"));
        version.map_err(broken)
    }

    async fn keys(&self) -> Result<Vec<Key>, BrokenRule> {
        let listed = async { self.provider.keys().collect::<Vec<_>>().await };
        let listed: Result<_, _> = self.suite.within("keys()", listed).await?.into_iter().collect();
        listed
            .map_err(|error| Rule::ListsWhatItHas.broken("keys() without errors".into(), format!("an error: {error}")))
    }

    pub(super) async fn remove(&self, key: &Key) -> Result<(), BrokenRule> {
        let removed = self.suite.within(&format!("remove({key})"), self.provider.remove(key)).await?;
        expect(removed.is_ok(), Rule::RemovesKeys, || format!("remove({key}) succeeds"), || format!("{removed:?}"))
    }

    /// Reads the key, or returns `None` if the provider does not hold it.
    async fn read(&self, key: &Key) -> Result<Option<Bytes>, BrokenRule> {
        let request = (self.suite.ask)(key);
        let what = format!("{} {} for {key}", request.method(), request.uri());
        let response = async {
            let response = match self.provider.serve(key, request).await {
                Ok(response) => response,
                Err(ServeError::NotHeld) => return Ok(None),
                Err(error) => return Err(error.to_string()),
            };
            let status = response.status();
            let body = response.into_body().collect().await.map_err(|error| format!("a truncated body: {error}"))?;
            if status.is_success() { Ok(Some(body.to_bytes())) } else { Err(format!("status {status}")) }
        };
        let response = self.suite.within(&what, response).await?;
        response
            .map_err(|seen| Rule::ServesItsData.broken(format!("a response to {what}, or ServeError::NotHeld"), seen))
    }

    /// Returns whether the key is held, and checks that all methods agree.
    pub(super) async fn is_here(&self, key: &Key) -> Result<bool, BrokenRule> {
        let has = self.has(key).await?;
        let listed = self.keys().await?;
        let times = listed.iter().filter(|listed| *listed == key).count();
        let expected =
            || format!("keys() lists {key} {}, because has({key}) is {has}", if has { "once" } else { "never" });
        expect(times == usize::from(has), Rule::ListsWhatItHas, expected, || format!("{listed:?}"))?;
        let expected = || format!("a response for {key}, because has({key}) is {has}");
        match self.read(key).await? {
            Some(bytes) if has => self.suite.check_bytes(key, &bytes)?,
            None if has => return Err(Rule::ServesItsData.broken(expected(), "ServeError::NotHeld".into())),
            Some(bytes) => {
                let expected = format!("ServeError::NotHeld for {key}, because has({key}) is false");
                return Err(Rule::ServesItsData.broken(expected, format!("a response of {} bytes", bytes.len())));
            }
            None => {}
        }
        Ok(has)
    }
}
