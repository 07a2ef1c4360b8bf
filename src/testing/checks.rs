//! The checks, ordered so that each relies only on earlier ones.

use std::time::Duration;

use futures::future::BoxFuture;

use super::{
    crash::stop_at,
    opened::{Opened, from_origin, from_peers},
    peers::Peers,
    rules::{BrokenRule, Rule, expect},
    suite::ProviderSuite,
};
use crate::{
    key::Key,
    provider::{ScrubThrottle, ServeError, UpdateError},
};

/// The number of await points at which an update is cancelled, evenly spaced.
const STOPS: usize = 12;
/// The number of updates that run with concurrent reads.
const UPDATES: usize = 4;
/// How long to poll while background threads finish the work of a cancelled update.
const POLLS: usize = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Attributes any failure to one rule, because the earlier rules have already passed.
trait Under {
    fn under(self, rule: Rule, when: &str) -> Self;
}

impl<T> Under for Result<T, BrokenRule> {
    fn under(self, rule: Rule, when: &str) -> Self {
        self.map_err(|broken| rule.broken(format!("{when}: {}", broken.expected), broken.seen))
    }
}

pub(super) fn check(suite: &ProviderSuite) -> BoxFuture<'_, Result<(), BrokenRule>> {
    Box::pin(async move {
        holds_what_was_updated(suite).await?;
        may_be_repeated(suite).await?;
        fails_without_trace(suite).await?;
        copies_from_peers(suite).await?;
        serves_during_updates(suite).await?;
        may_be_stopped(suite).await?;
        survives_crashes(suite).await
    })
}

async fn holds_what_was_updated(suite: &ProviderSuite) -> Result<(), BrokenRule> {
    let opened = suite.open_empty().await?;
    let has = async |key: &Key, expected: bool, rule: Rule, when: &str| {
        let has = opened.has(key).await?;
        expect(has == expected, rule, || format!("has({key}) is {expected} {when}"), || has.to_string())?;
        opened.is_here(key).await.map(drop)
    };
    for key in &suite.keys {
        has(key, false, Rule::KnowsWhatItHas, "before its first update").await?;
        opened.fetch(key).await?;
        has(key, true, Rule::KnowsWhatItHas, "after its update has succeeded").await?;
        let verified =
            suite.within(&format!("verify({key})"), opened.provider.verify(key, &ScrubThrottle::unlimited())).await?;
        let sound = || format!("verify({key}) finds nothing after an update");
        expect(verified.is_ok(), Rule::FindsNoFalseDamage, sound, || format!("{verified:?}"))?;
    }
    let capacity = suite.within("capacity()", opened.provider.capacity()).await?;
    let makes_sense =
        matches!(&capacity, Ok(None)) || matches!(&capacity, Ok(Some(space)) if space.used <= space.total);
    let expected = || "capacity() returns None, or used <= total".to_owned();
    expect(makes_sense, Rule::KnowsItsCapacity, expected, || format!("{capacity:?}"))?;
    for (place, key) in suite.keys.iter().enumerate() {
        opened.remove(key).await?;
        has(key, false, Rule::RemovesKeys, "after its removal").await?;
        for other in &suite.keys[place + 1..] {
            has(other, true, Rule::RemovesKeys, &format!("after the removal of {key}")).await?;
        }
    }
    Ok(())
}

async fn may_be_repeated(suite: &ProviderSuite) -> Result<(), BrokenRule> {
    let opened = suite.open_empty().await?;
    let key = &suite.keys[0];
    let repeated = async {
        opened.remove(key).await?;
        for _ in 0..2 {
            opened.fetch(key).await?;
            opened.fetch(key).await?;
            stays(&opened, key).await?;
            opened.remove(key).await?;
            opened.remove(key).await?;
        }
        Ok(())
    };
    repeated.await.under(Rule::MayBeRepeated, "updates and removals, each twice")
}

/// Checks that an updated key is still held.
async fn stays(opened: &Opened<'_>, key: &Key) -> Result<(), BrokenRule> {
    let is_here = opened.is_here(key).await?;
    expect(is_here, Rule::KnowsWhatItHas, || format!("{key} is still here"), || "it is not".to_owned())
}

async fn fails_without_trace(suite: &ProviderSuite) -> Result<(), BrokenRule> {
    let opened = suite.open_empty().await?;
    let key = &suite.keys[0];
    for is_held in [false, true] {
        if is_held {
            opened.fetch(key).await?;
        }
        let failed = opened.update(key, from_peers(&["unreachable"], &Peers::new([]))).await?;
        let expected = || format!("update({key}) fails if none of its peers can be reached");
        expect(failed.is_err(), Rule::CopiesFromPeers, expected, || "it succeeds, so it asked the origin".to_owned())?;
        let is_here = opened.is_here(key).await.under(Rule::FailsWithoutTrace, "after an update that failed")?;
        let expected = || format!("has({key}) is {is_held} after an update that failed, as before");
        expect(is_here == is_held, Rule::FailsWithoutTrace, expected, || is_here.to_string())?;
    }
    let Some(missing) = &suite.missing else { return Ok(()) };
    let failed = opened.update(missing, from_origin()).await?;
    let expected = || format!("UpdateError::NotFound from update({missing})");
    expect(matches!(failed, Err(UpdateError::NotFound)), Rule::FetchesFromOrigin, expected, || format!("{failed:?}"))?;
    let is_here =
        opened.is_here(missing).await.under(Rule::FailsWithoutTrace, "after the origin reported the key as missing")?;
    let expected = || format!("has({missing}) is false, because the origin has no such key");
    expect(!is_here, Rule::FailsWithoutTrace, expected, || is_here.to_string())
}

async fn copies_from_peers(suite: &ProviderSuite) -> Result<(), BrokenRule> {
    let source = suite.open_empty().await?;
    let copy = suite.open_empty().await?;
    let key = &suite.keys[0];
    let absent = suite.within("export()", source.provider.export(key, (suite.ask)(key))).await?;
    let seen = || absent.as_ref().map_or_else(ToString::to_string, |response| format!("status {}", response.status()));
    let expected = || format!("ServeError::NotHeld from export({key}), which is not here");
    expect(matches!(absent, Err(ServeError::NotHeld)), Rule::CopiesFromPeers, expected, seen)?;
    source.fetch(key).await?;
    let peers = Peers::new([("has-it", source.provider.clone())]);
    let copied = copy.update(key, from_peers(&["unreachable", "has-it"], &peers)).await?;
    let expected = || format!("update({key}) copies from the second peer if the first cannot be reached");
    expect(copied.is_ok(), Rule::CopiesFromPeers, expected, || format!("{copied:?}"))?;
    let expected = || format!("update({key}) sends requests to its peers");
    expect(peers.requests() > 0, Rule::CopiesFromPeers, expected, || "none".to_owned())?;
    stays(&copy, key).await.under(Rule::CopiesFromPeers, "after a copy")?;
    rejects_partial_copies(suite, &source, key).await?;
    let here = source.version(key).await?;
    let there = copy.version(key).await?;
    let is_same =
        here.is_none() && there.is_none() || here.zip(there).is_some_and(|(here, there)| here.is_same_data(there));
    let expected = || format!("{there:?} of a copy of {key} is a version of the same data as {here:?}");
    expect(is_same, Rule::KeepsVersions, expected, || "it is not".to_owned())
}

/// Checks a copy from a peer that dies during every response.
async fn rejects_partial_copies(suite: &ProviderSuite, source: &Opened<'_>, key: &Key) -> Result<(), BrokenRule> {
    let copy = suite.open_empty().await?;
    let peers = Peers::dying("dies", source.provider.clone());
    let copied = copy.update(key, from_peers(&["dies"], &peers)).await?;
    let is_here = copy.is_here(key).await.under(Rule::CopiesFromPeers, "after a peer has died during a copy")?;
    let expected = || format!("has({key}) matches the result of a copy from a dying peer: {copied:?}");
    expect(is_here == copied.is_ok(), Rule::CopiesFromPeers, expected, || is_here.to_string())
}

async fn serves_during_updates(suite: &ProviderSuite) -> Result<(), BrokenRule> {
    let opened = suite.open_empty().await?;
    let key = &suite.keys[0];
    opened.fetch(key).await?;
    for _ in 0..UPDATES {
        let reading = async {
            loop {
                if let Err(broken) = stays(&opened, key).await {
                    break Err(broken);
                }
                tokio::task::yield_now().await;
            }
        };
        let done = tokio::select! {
            biased;
            updated = opened.fetch(key) => updated,
            broken = reading => broken,
        };
        done.under(Rule::ServesDuringUpdates, "while an update runs")?;
    }
    Ok(())
}

/// Cancels initial fetches and refreshes at their await points, starting with the last.
async fn may_be_stopped(suite: &ProviderSuite) -> Result<(), BrokenRule> {
    let key = &suite.keys[0];
    for is_held in [false, true] {
        let opened = suite.open_empty().await?;
        if is_held {
            opened.fetch(key).await?;
        }
        let update = stop_at(usize::MAX, opened.provider.update(key, from_origin()), || ());
        let awaits = suite.within(&format!("update({key})"), update).await?.map_or(0, |(_, awaits)| awaits);
        for place in (0..awaits).rev().step_by(awaits.div_ceil(STOPS).max(1)) {
            stop(suite, key, is_held, place).await?;
        }
    }
    Ok(())
}

/// Checks the state after a cancellation, and after a crash, at one await point.
async fn stop(suite: &ProviderSuite, key: &Key, is_held: bool, place: usize) -> Result<(), BrokenRule> {
    let opened = suite.open_empty().await?;
    if is_held {
        opened.fetch(key).await?;
    }
    let crash = || if suite.is_volatile { None } else { opened.crash_snapshot() };
    let update = stop_at(place, opened.provider.update(key, from_origin()), crash);
    let stopped = suite.within(&format!("update({key})"), update).await?;
    let Err(left) = stopped else { return Ok(()) };
    let when = format!("after an update that was dropped at its await number {}", place + 1);
    recovers(&opened, key, is_held).await.under(Rule::MayBeCancelled, &when)?;
    let Some(left) = left else { return Ok(()) };
    let when = format!("after a crash at await number {} of an update", place + 1);
    let crashed = suite.open_on(left).await.under(Rule::SurvivesCrashes, &when)?;
    recovers(&crashed, key, is_held).await.under(Rule::SurvivesCrashes, &when)
}

/// Checks that an interrupted update left the key unchanged or complete, and that the next update succeeds.
async fn recovers(opened: &Opened<'_>, key: &Key, was_held: bool) -> Result<(), BrokenRule> {
    let mut is_here = opened.is_here(key).await;
    for _ in 0..POLLS {
        if is_here.is_ok() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        is_here = opened.is_here(key).await;
    }
    let expected = || format!("{key} is still here");
    expect(is_here? || !was_held, Rule::KnowsWhatItHas, expected, || "it is not".to_owned())?;
    opened.fetch(key).await?;
    stays(opened, key).await
}

async fn survives_crashes(suite: &ProviderSuite) -> Result<(), BrokenRule> {
    if suite.is_volatile {
        return Ok(());
    }
    let opened = suite.open_empty().await?;
    let removed = &suite.keys[0];
    for key in &suite.keys {
        opened.fetch(key).await?;
    }
    if let Some(left) = opened.crash_snapshot() {
        let crashed = suite.open_on(left).await.under(Rule::SurvivesCrashes, "after a crash")?;
        for key in &suite.keys {
            stays(&crashed, key).await.under(Rule::SurvivesCrashes, "after updates and a crash")?;
            let before = opened.version(key).await?;
            let after = crashed.version(key).await?;
            let expected = || format!("the version of {key} is {before:?} also after a crash");
            expect(before == after, Rule::KeepsVersions, expected, || format!("{after:?}"))?;
        }
    }
    opened.remove(removed).await?;
    let Some(left) = opened.crash_snapshot() else { return Ok(()) };
    let crashed = suite.open_on(left).await.under(Rule::SurvivesCrashes, "after a crash")?;
    let is_here = crashed.is_here(removed).await.under(Rule::SurvivesCrashes, "after a removal and a crash")?;
    let expected = || format!("{removed} is gone after its removal and a crash");
    expect(!is_here, Rule::SurvivesCrashes, expected, || "it is back".to_owned())
}
