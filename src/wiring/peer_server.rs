//! Dispatches the calls and requests of peers. They are handled locally, with four bounded exceptions: `Ensure` is
//! forwarded to the leader, a relayed request to its holder, and a request that the peer could not validate is routed
//! from here. Work that fails for a reason of this node's own fails over.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::{Request, Response};

use super::split_files::adapt_to_peer;
use crate::{
    core::{
        catalog::HlcTimestamp,
        router::{Awaits, Wait},
        updater::OriginAccess,
    },
    key::{Key, NodeName},
    net::{
        Peer, PeerService, StartedCall,
        wire::{
            Call, Delta, Ensured, Hello, HelloRefusal, MemberNews, NodeRequest, Position, Purpose, Record, Rejection,
            Reply, RequestHead, calls, multiplex::ReceivedCall,
        },
    },
    operations::{
        activity::{self, KeyList},
        answers, concerns, drain, events,
        explain::local_report,
        handoff, health,
        pull::feed,
        queues, share_reads, space,
        update::{create_at_leader, refresh},
        usage,
        watch::watch,
    },
    provider::{self, Body, ReturnAddress, UpdateReason},
    request::{
        FromObserver, age_here, ask_origin_here, backoffs,
        correct_claim::correct_claim,
        derived, direct_call, download_state, export_batch, failover,
        fetch_missing::renew_here,
        fetch_on_miss::{Wanted, ensure},
        partial, pass_on, serve_peer, suspicion, validate_here, zone_reads,
    },
    runtime::{Shared, denials::check_denied, ports::updater::Interest, validations::ValidationTerms},
    util::body::guarded,
};

pub(crate) struct PeerServer(pub(crate) Arc<Shared>);

#[async_trait]
impl PeerService for PeerServer {
    /// A name that a live node has at another address is taken, and an older start of a known node
    /// is too late. An observer is known by its connections alone.
    fn admit(&self, hello: &Hello, connected: Option<SocketAddr>) -> Result<(), HelloRefusal> {
        let view = self.0.lookup.view.load();
        let Some(known) = view.member(&hello.name) else {
            let taken = |at| HelloRefusal::NameInUse { name: hello.name.clone(), at };
            return connected.map_or(Ok(()), |at| Err(taken(at)));
        };
        if known.state.is_alive() && known.address != hello.advertise && known.incarnation != hello.incarnation {
            return Err(HelloRefusal::NameInUse { name: hello.name.clone(), at: known.address });
        }
        if hello.incarnation < known.incarnation {
            let name = hello.name.clone();
            let incarnation = known.incarnation;
            return Err(HelloRefusal::Outdated { name, incarnation });
        }
        Ok(())
    }

    fn gossip(&self, from: SocketAddr, message: Bytes) {
        if let Some(inbox) = &*self.0.gossip.inbox.load() {
            // A full queue drops the message: the next round brings it again.
            let _ = inbox.try_send((from, message));
        }
    }

    async fn call(&self, from: &Peer, call: Call) -> Reply {
        let shared = &self.0;
        let ports = &self.0.ports;
        match call {
            Call::EnsureSparse(mut call) => {
                call.demand.is_sparse = true;
                calls::EnsureFor::respond(ensure_for(shared, from, call).await)
            }
            Call::EnsureFor(call) => calls::EnsureFor::respond(ensure_for(shared, from, call).await),
            Call::Bottlenecks(_) => Reply::Bottlenecks(queues::bottlenecks(shared).await),
            Call::Explain(call) => explain(shared, &call.key).await,
            Call::Refresh(calls::Refresh { key, from: sources, timeout_ms }) => {
                calls::Refresh::respond(refresh(&shared.as_ref().into(), key, sources, millis(timeout_ms)).await)
            }
            Call::Renew(calls::Renew { key, at_least, timeout_ms }) => {
                calls::Renew::respond(renew_here(shared, &key, &at_least, millis(timeout_ms)).await)
            }
            Call::ValidateWaiting(calls::ValidateWaiting { call, wait }) => {
                validate(shared, call, wait, Awaits::Copy).await
            }
            Call::ValidateListing(calls::ValidateListing(calls::ValidateWaiting { call, wait })) => {
                validate(shared, call, wait, Awaits::Listing).await
            }
            Call::AskOrigin(call) => calls::AskOrigin::respond(ask_origin_here(shared, call).await),
            Call::HasFailed(call) => Reply::HasFailed(shared.routing.origins.has_fetch_failed(&call.key)),
            Call::Suspect(call) => noted(|| suspicion::receive(shared, call)),
            Call::FailedCheck(call) => Reply::CheckFailure(shared.routing.origins.failed_check(&call.key)),
            Call::LastConfirmed(call) => Reply::AgeMs(age_here(shared, call).await),
            Call::FetchInstead(call) => calls::FetchInstead::respond(failover::fetch_instead(shared, call).await),
            Call::LoopCheck(call) => Reply::IsLoop(!shared.routing.tiers.admit(&call.key, &call.chain)),
            Call::Reaches(calls::Reaches { node }) => Reply::Reaches(shared.peers.is_connected(&node)),
            Call::Pull(calls::Pull { node, position }) => {
                let delta = shared.ports.ledgers.delta_since(Some(node), position).await;
                calls::Pull::respond(delta.map(|delta| delta.map(Box::new)).map_err(stopping))
            }
            Call::PullPresumed(calls::PullPresumed { node, known, after }) => {
                calls::PullPresumed::respond(ports.ledgers.presumed_for(node, known, after).await.map_err(stopping))
            }
            Call::Intend(calls::Intend { records }) => calls::Intend::respond(intend(shared, records).await),
            Call::PullCatalog(calls::PullCatalog { after }) => {
                calls::PullCatalog::respond(ports.catalog.page_after(after).await.map(Box::new).map_err(stopping))
            }
            Call::DrainCounted(call) => Reply::DrainCounted(drain::for_peer(shared, call.0).await),
            Call::Offer(call) => calls::Offer::respond(handoff::consider(shared, call).await),
            Call::ShareReads(call) => noted(|| share_reads::receive(shared, call)),
            Call::EndBackoffs(call) => noted(|| backoffs::end_here(shared, call.pattern)),
            Call::Remember(call) => noted(|| answers::on_remember(shared, call)),
            Call::Recall(call) => Reply::Recalled(answers::on_recall(shared, &call.key)),
            Call::DeletedKeys(call) => Reply::FailingKeys(KeyList::Deleted.page(&shared.as_ref().into(), &call.0)),
            Call::Store(call) => Reply::Stored(derived::store_here(shared, &call.key, call.content).await),
            Call::Space(call) => calls::Space::respond(space::local(shared, call).await.map_err(stopping)),
            Call::Health(_) => Reply::Health(health::report(shared).await.into()),
            Call::Concerns(call) => Reply::Concerns(concerns::report(shared, &call).await),
            Call::Missed(call) => {
                shared.routing.missed_updates.note(call.key, call.by).await;
                Reply::MissNoted(())
            }
            Call::ExportBatch(call) => calls::ExportBatch::respond(export_batch(shared, &from.name, &call.keys).await),
            Call::Stays(_) => Reply::Stays(!shared.lifecycle.is_on_its_way_out()),
            Call::Usage(_) => Reply::Usage(usage::report(shared)),
            Call::Service(call) => Reply::Service(usage::service_report(shared, call.minutes)),
            Call::FreeSpace(_) => Reply::FreeSpace(shared.disk.watermarks().free()),
            Call::Copy(calls::KeepCopy { key }) => calls::KeepCopy::respond(copy(shared, key).await),
            Call::Progress(call) => Reply::Progress(shared.routing.running_updates.progress(&call.key)),
            Call::DownloadState(call) => Reply::Download(download_state::find_here(shared, &call.key).await),
            Call::IsChecking(calls::IsChecking { key, scope }) => {
                Reply::IsChecking(shared.routing.validations.checks.is_running(&(key, scope)))
            }
            Call::Events(calls::Events { after, key, timeout_ms }) => {
                Reply::Events(events::tell(shared, after, key.as_ref(), millis(timeout_ms)).await)
            }
            Call::KeyActivity(call) => Reply::Activity(activity::local(&shared.as_ref().into(), &call.key)),
            Call::FailingKeys(call) => Reply::FailingKeys(KeyList::Failing.page(&shared.as_ref().into(), &call)),
            Call::PullGone(_) => calls::PullGone::respond(ports.membership.gone_list().await.map_err(stopping)),
            Call::ZoneReads(call) => noted(|| zone_reads::receive(shared, call.reads)),
            Call::Vouch(calls::Vouch { keys, .. }) => calls::Vouch::respond(vouch(shared, from, keys).await),
        }
    }

    fn feed(&self, _from: &NodeName, position: Position) -> BoxStream<'static, Delta> {
        feed(self.0.clone(), position)
    }

    fn watch(&self, _from: &NodeName) -> Option<BoxStream<'static, MemberNews>> {
        watch(&self.0)
    }

    fn service(
        &self,
        from: &NodeName,
        call: ReceivedCall<'_>,
        address: ReturnAddress,
    ) -> Result<StartedCall, Rejection> {
        let permit = if call.is_long_poll() {
            None
        } else {
            Some(self.0.admission.services.try_acquire(from).ok_or(Rejection::Overloaded)?)
        };
        let accepted = direct_call::start_here(&self.0, call, address)?;
        Ok(StartedCall { accepted, _permit: permit })
    }

    async fn exchange(
        &self,
        from: &NodeName,
        head: RequestHead,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Rejection> {
        let room = match head.purpose {
            Purpose::Message { .. } if self.0.context.handlers.is_service(&head.target) => &self.0.admission.services,
            Purpose::Serve | Purpose::Relay { .. } | Purpose::Message { .. } => &self.0.admission.requests,
            Purpose::Part => &self.0.admission.parts,
            Purpose::Export | Purpose::RelayExport { .. } => &self.0.admission.exports,
        };
        let Some(place) = room.try_acquire(from) else { return Err(Rejection::Overloaded) };
        if !self.0.gossip.load_shedder.admit().await {
            return Err(Rejection::Overloaded);
        }
        // The peer may be an observer, which knows no packages, or may not have the rule yet.
        if matches!(head.purpose, Purpose::Serve | Purpose::Part | Purpose::Relay { .. })
            && let Err(denied) = check_denied(&self.0.context, &self.0.lookup, &head.key)
        {
            let response = Response::builder()
                .status(denied.status())
                .header(http::header::CONTENT_TYPE, "text/plain; charset=utf-8");
            return Ok(response.body(provider::full(format!("{denied}\n"))).expect("the header is valid"));
        }
        if self.0.lookup.view.load().member(from).is_none_or(|member| member.observer || member.has_no_data()) {
            request.extensions_mut().insert(FromObserver);
        }
        let onward = head.purpose.onward().filter(|(to, _)| **to != self.0.context.name);
        let serve = |request| async {
            match (onward, &head.purpose) {
                (Some((to, purpose)), _) => pass_on(&self.0, to, &head.key, purpose, request).await,
                (None, Purpose::Part) => partial::serve_here(&self.0, &head.key, request).await,
                (None, purpose) => serve_peer(&self.0, &head.key, purpose, request).await,
            }
        };
        let answer = adapt_to_peer(&self.0, from, &head.key, &head.purpose, request, serve).await;
        Ok(answer?.map(|body| guarded(body, place)))
    }
}

async fn validate(
    shared: &Arc<Shared>,
    calls::ValidateScope { call, scope, may_fail_over }: calls::ValidateScope,
    wait: Wait,
    awaits: Awaits,
) -> Reply {
    let terms = ValidationTerms { scope, max_age: Duration::from_millis(call.max_age_ms), wait, awaits };
    calls::ValidateWaiting::respond(if may_fail_over {
        failover::validate(shared, &call.key, &terms).await
    } else {
        validate_here(shared, &call.key, &terms, None).await
    })
}

async fn ensure_for(shared: &Arc<Shared>, peer: &Peer, call: calls::EnsureFor) -> Result<calls::FetchState, Rejection> {
    let calls::EnsureFor { call, is_create, demand, until_readable } = call;
    let (notify, mut readable) = tokio::sync::watch::channel(None);
    let origin = if is_create { OriginAccess::Bypass } else { OriginAccess::Cached };
    let interest = Interest { demand, readable: until_readable.then_some(notify) };
    let wanted = Wanted { hops: call.hops, origin, interest, ..Wanted::for_request(&call.key, call.timeout_ms) };
    tokio::select! {
        biased;
        ended = ensured(shared, peer, &wanted, call.ring) => ended.map(calls::FetchState::Ended),
        Some(node) = async { readable.wait_for(Option::is_some).await.ok()?.clone() } => Ok(calls::FetchState::Readable(node)),
    }
}

fn millis(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

/// Rejects a call whose actor is gone.
fn stopping<E>(_gone: E) -> Rejection {
    Rejection::Stopping
}

async fn explain(shared: &Arc<Shared>, key: &Key) -> Reply {
    calls::Explain::respond(local_report(shared, key).await.map(|report| Box::new(report.into())).map_err(stopping))
}

/// Ensures a key for `peer`, which sent the call by the ring with this fingerprint.
async fn ensured(shared: &Arc<Shared>, peer: &Peer, wanted: &Wanted<'_>, ring: u64) -> Result<Ensured, Rejection> {
    let ensured = match wanted.origin {
        OriginAccess::Bypass => create_at_leader(shared, wanted).await,
        _ => ensure(shared, wanted).await,
    };
    if let Err(Rejection::Elsewhere { ring: known }) = &ensured {
        let key = wanted.key;
        tracing::debug!(from = %peer.name, %key, theirs = ring, ours = known, "asked for a key that this node neither has nor owns");
    }
    ensured
}

/// Copies a key from its only holder, which is about to be away. The copy is surplus when that node
/// is back.
async fn copy(shared: &Arc<Shared>, key: Key) -> Result<Ensured, Rejection> {
    if shared.lifecycle.is_on_its_way_out() || !shared.disk.accepts() {
        return Err(Rejection::Overloaded);
    }
    shared.ports.updater.ensure(key, OriginAccess::PeersOnly, UpdateReason::Repair).await.map_err(stopping)
}

/// Writes intents of a peer down. Returns the time of a later intent for the same key, if this node
/// knows one.
async fn intend(shared: &Shared, records: Vec<Record>) -> Result<Option<HlcTimestamp>, Rejection> {
    let _permit = shared.admission.intents.try_acquire().map_err(|_| Rejection::Overloaded)?;
    shared.ports.catalog.take(records).await.map_err(stopping)?.map_err(Rejection::Failed)
}

async fn vouch(shared: &Arc<Shared>, peer: &Peer, keys: Vec<Key>) -> Result<Vec<bool>, Rejection> {
    tracing::debug!(from = %peer.name, keys = keys.len(), "asked to vouch");
    let vouched = shared.ports.balancer.vouch(peer.name.clone(), keys.clone()).await.map_err(stopping)?;
    Ok(without_lost(shared, &keys, vouched).await)
}

/// Does not vouch for keys whose data is gone from this machine, although the ledger claims them: a
/// peer is about to drop a replica because of it.
async fn without_lost(shared: &Arc<Shared>, keys: &[Key], mut vouched: Vec<bool>) -> Vec<bool> {
    let Some(provider) = &shared.context.provider else { return vec![false; vouched.len()] };
    for (key, word) in keys.iter().zip(&mut vouched).filter(|(_, word)| **word) {
        // A node whose provider fails does not vouch either.
        match provider.has(key).await {
            Ok(true) => {}
            Ok(false) => {
                *word = false;
                correct_claim(shared, key, &Rejection::NotHeld).await;
            }
            Err(_) => *word = false,
        }
    }
    vouched
}

/// Handles a call that has no result.
fn noted(handle: impl FnOnce()) -> Reply {
    handle();
    Reply::Noted(())
}
