//! The calls between nodes, and their replies.
//!
//! Each call is a struct that implements [`NodeRequest`], which names the type of its answer.
//! [`Call`] and [`Reply`] are their encoding: a caller never sees either, and the node that answers
//! matches a [`Call`] in one place. What a node of an older version understands is decided here as
//! well: see [`Call::for_revision`] and [`Reply::for_revision`].
//!
//! To add a call: a struct, a variant of [`Call`] and of [`Reply`] (at the end, so that the bytes
//! of the others stay), and a line of `requests!`.

use serde::{Deserialize, Serialize};

use super::{Ensured, refusal::Rejection, reports::KeyReport, revision::REVISION_REMOVALS};
use crate::{
    core::{
        balancer::ReadReport,
        catalog::{HlcTimestamp, Page, Record, Register},
        health::{Concern, Report},
        membership::GoneMembers,
        registry::{Delta, Position, Presumed, Presumption},
        router::{StaleReason, Validated, Wait},
        served::ServiceReport,
        updater::{Bottleneck, Demand},
        usage,
    },
    key::{Key, NodeName},
    provider::{Answer, AtLeast, DataVersion, RunningDownload, Scope, tier::Chain},
    route_error::FailureKind,
};

/// A call to one node.
pub(crate) trait NodeRequest: Into<Call> {
    /// The reply, unless the node refuses.
    type Answer;

    /// Encodes a reply.
    fn reply(answer: Self::Answer) -> Reply;

    /// Decodes a reply, or hands it back if it belongs to another call.
    fn read(reply: Reply) -> Result<Self::Answer, Reply>;

    /// Encodes a reply or a rejection.
    fn respond(outcome: Result<Self::Answer, Rejection>) -> Reply {
        outcome.map_or_else(Reply::Refused, Self::reply)
    }
}

/// Asks a node to have the key, to fetch it if need be, and to answer when it has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ensure {
    pub(crate) key: Key,
    /// How long the caller waits, in milliseconds.
    pub(crate) timeout_ms: u32,
    /// How often the call may still be passed on.
    pub(crate) hops: u8,
    /// Fingerprint of the ring that the caller planned with.
    pub(crate) ring: u64,
}

/// Asks a node to bring a key that it holds up to date; an empty `from` means from the origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Refresh {
    pub(crate) key: Key,
    pub(crate) from: Vec<NodeName>,
    pub(crate) timeout_ms: u32,
}

/// Asks what a node knows of `node`'s ledger beyond `position`. The answer is `None` if nothing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Pull {
    pub(crate) node: NodeName,
    pub(crate) position: Position,
}

/// Asks which keys after `after` a node presumes that `node` has. The answer is empty if the caller cannot learn from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PullPresumed {
    pub(crate) node: NodeName,
    /// What the caller presumed before it asked for the first part.
    pub(crate) known: Presumption,
    pub(crate) after: Option<Key>,
}

/// Asks whether a node is a ready owner of these keys and will stay one for a while. The answer has
/// one value for each key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Vouch {
    pub(crate) keys: Vec<Key>,
    pub(crate) ring: u64,
}

/// Asks a node to write these intents down, and to answer when they are durable. The answer is the
/// time of a later intent that the node knows for the same key, if any.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Intend {
    pub(crate) records: Vec<Record>,
}

/// Asks which intents a node knows about keys after `after`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PullCatalog {
    pub(crate) after: Option<Key>,
}

/// What a drain has achieved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Drained {
    /// Whether the node left.
    pub(crate) left: bool,
    /// How many keys no other live node has.
    pub(crate) remaining: u64,
    /// Some of those keys.
    pub(crate) keys: Vec<Key>,
}

/// Asks what a node has of the key, and what it is about to do with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Explain {
    pub(crate) key: Key,
}

/// Asks which members a node remembers as gone, and which as removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PullGone;

/// Asks a node to keep a copy of the key, which only the caller has, while the caller is away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeepCopy {
    pub(crate) key: Key,
}

/// Asks how far a node's update of the key is. The answer is the bytes that it has received so far,
/// if an update runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) key: Key,
}

/// Asks a node about its download of the key from the origin, if one runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DownloadState {
    pub(crate) key: Key,
}

/// Asks a holder whether it is checking these references against the origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IsChecking {
    pub(crate) key: Key,
    pub(crate) scope: Scope,
}

/// Asks a holder of the key to have this at least, and to ask the origin for it if need be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Renew {
    pub(crate) key: Key,
    pub(crate) at_least: AtLeast,
    pub(crate) timeout_ms: u32,
}

/// Asks a node for its own events after number `after`, those about `key` or all. The node waits until there are some,
/// for `timeout_ms` at most. The answer is a line of JSON for each.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Events {
    pub(crate) after: u64,
    pub(crate) key: Option<Key>,
    pub(crate) timeout_ms: u32,
}

/// Asks a holder to make sure that its copy was the origin's at most `max_age_ms` ago.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Validate {
    pub(crate) key: Key,
    pub(crate) max_age_ms: u64,
}

/// Asks a node when a key was last used there, and how its last update ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyActivity {
    pub(crate) key: Key,
}

/// The reply to [`KeyActivity`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Activity {
    /// The time since the last request, if the node remembers one.
    pub(crate) idle_seconds: Option<u64>,
    /// Whether the last update failed.
    pub(crate) failed: bool,
    /// Whether it failed because the origin lacks the key.
    pub(crate) not_found: bool,
}

/// Asks for the next page of keys with an origin problem, each with its reason. An empty page is the last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailingKeys {
    pub(crate) prefix: String,
    pub(crate) after: Option<Key>,
}

/// Asks a node to fetch a key in place of the caller. The node neither forwards the call nor fails over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FetchInstead {
    pub(crate) key: Key,
    pub(crate) kind: FetchKind,
    pub(crate) timeout_ms: u32,
}

/// The purpose of a [`FetchInstead`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FetchKind {
    /// A client waits for an uncached key.
    Miss,
    /// A pinned or lost key has no copy.
    Repair,
    /// The origin's current data is needed, whatever is cached.
    Refresh,
}

/// A [`Validate`] for a part of the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ValidateScope {
    pub(crate) call: Validate,
    pub(crate) scope: Scope,
    pub(crate) may_fail_over: bool,
}

/// Asks for a [`ValidateScope`], and says how long to wait for the origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ValidateWaiting {
    pub(crate) call: ValidateScope,
    pub(crate) wait: Wait,
}

/// As [`ValidateWaiting`], for a request that needs only the origin's listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ValidateListing(pub(crate) ValidateWaiting);

/// Asks a holder why its origin does not answer a check, if it does not. A running check counts, and nothing is downloaded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AskOrigin {
    pub(crate) key: Key,
    pub(crate) scope: Scope,
    pub(crate) wait: Wait,
}

/// Asks whether a node's circuit breaker counts a key as failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HasFailed {
    pub(crate) key: Key,
}

/// Gives a node a reason to probe an origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Suspect {
    /// The origin is silent. Probes of these keys tell whether it is down.
    Origin(Vec<Key>),
    /// A HEAD request for this key is unanswered.
    Key(Key),
}

/// Asks a holder why its last validation of a key failed, if it did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailedCheck {
    pub(crate) key: Key,
}

/// Asks a holder how many milliseconds ago the origin last confirmed a part of its copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastConfirmed {
    pub(crate) key: Key,
    pub(crate) scope: Scope,
}

/// Asks whether a node has a connection to `node`, and so can relay to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reaches {
    pub(crate) node: NodeName,
}

/// Asks a node for its health report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Health;

/// Asks how many more bytes a node can store without evicting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FreeSpace;

/// Asks for the sizes of the peer's copies, from the key after `after`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Space {
    pub(crate) prefix: String,
    pub(crate) after: Option<Key>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SpacePage {
    /// A package or repository, a number of bytes, and whether they are pinned.
    pub(crate) sizes: Vec<(Key, u64, bool)>,
    pub(crate) next: Option<Key>,
}

/// The arguments of a [`DrainCounted`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DrainUntil {
    pub(crate) force: bool,
    pub(crate) timeout: DrainTimeout,
}

/// When a drain gives up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DrainTimeout {
    /// After this many milliseconds.
    Total(u32),
    /// After this many milliseconds without progress.
    Stalled(u32),
}

/// Asks a node for its requests and bytes of the last hour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Usage;

/// Reports reads that left the caller's zone to the node that may keep copies for that zone. Each key has its count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ZoneReads {
    pub(crate) reads: Vec<(Key, u8)>,
}

/// Asks whether a node is one of those that wait for a lower tier's request. If not, it passes the chain on to its origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoopCheck {
    pub(crate) key: Key,
    pub(crate) chain: Chain,
}

/// Asks for an [`Ensure`] on behalf of a particular caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EnsureFor {
    pub(crate) call: Ensure,
    /// Whether the node bypasses its negative cache, and asks the origin even about a key that it recently failed to get.
    pub(crate) is_create: bool,
    pub(crate) demand: Demand,
    /// Whether to reply as soon as the running update can be read.
    pub(crate) until_readable: bool,
}

/// The reply to [`EnsureFor`].
#[derive(Debug)]
pub(crate) enum FetchState {
    /// This node serves requests from its running update.
    Readable(NodeName),
    Ended(Ensured),
}

/// Asks a node which limits have recently made its clients wait.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bottlenecks;

/// Reports reads at the caller to another owner or holder of the keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShareReads {
    pub(crate) reports: Vec<(Key, ReadReport)>,
}

/// Asks a node to copy a key from the draining caller, if it is worth more than what it would displace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) key: Key,
    pub(crate) reads: ReadReport,
}

/// Ends the cached "not found" and other backoffs of the keys that match a pattern.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndBackoffs {
    pub(crate) pattern: Key,
}

/// Stores an origin's answer, or drops it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Remember {
    pub(crate) key: Key,
    pub(crate) answer: Option<Answer>,
}

/// Asks for an origin's stored answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recall {
    pub(crate) key: Key,
}

/// Stores a small object that the sender has derived from others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Store {
    pub(crate) key: Key,
    pub(crate) content: bytes::Bytes,
}

/// As [`FailingKeys`], for the held keys that their origin lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeletedKeys(pub(crate) FailingKeys);

/// The reply to an [`Offer`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Offered {
    Taken,
    NoSpace,
}

/// Asks a node to hand over the keys that only it holds, and to leave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DrainCounted(pub(crate) DrainUntil);

/// The counts of a drain that [`Drained`] lacks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DrainCounts {
    pub(crate) unchecked: u64,
    pub(crate) handed_off: u64,
    pub(crate) evicted: u64,
}

/// Asks a node for the latencies and failures of its clients' requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Service {
    pub(crate) minutes: u8,
}

/// Asks whether a node is neither stopping nor draining.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stays;

/// Tells a holder which other holders have missed an update of a key without a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Missed {
    pub(crate) key: Key,
    pub(crate) by: Vec<NodeName>,
}

/// Asks a node about its readiness, seeds and certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Concerns {
    /// The caller's current certificates, which may be newer than those of the connection.
    pub(crate) chain: Vec<Vec<u8>>,
}

/// The reply to [`Concerns`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConcernsReport {
    pub(crate) concerns: Vec<Concern>,
    pub(crate) chain: Vec<Vec<u8>>,
    pub(crate) trusts_caller: bool,
}

/// Asks a holder for all data of these keys. The answer has one entry for each, which is `None` unless the key is small and here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExportBatch {
    pub(crate) keys: Vec<Key>,
}

/// The response to the [small export](crate::provider::Provider::small_export) of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SmallExport {
    pub(crate) version: DataVersion,
    pub(crate) body: bytes::Bytes,
}

/// The payload of an enum variant that no node sends. bincode numbers variants by position, so deleting one would renumber all later ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Unused {}

/// A call as it travels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Call {
    Unused0(Unused),
    Refresh(Refresh),
    Pull(Pull),
    Vouch(Vouch),
    Intend(Intend),
    PullCatalog(PullCatalog),
    Unused6(Unused),
    Explain(Explain),
    PullGone(PullGone),
    Copy(KeepCopy),
    Unused10(Unused),
    Progress(Progress),
    Renew(Renew),
    Events(Events),
    PullPresumed(PullPresumed),
    Unused15(Unused),
    KeyActivity(KeyActivity),
    FailingKeys(FailingKeys),
    FetchInstead(FetchInstead),
    Unused19(Unused),
    Reaches(Reaches),
    Health(Health),
    FreeSpace(FreeSpace),
    Unused23(Unused),
    Usage(Usage),
    ZoneReads(ZoneReads),
    LoopCheck(LoopCheck),
    EnsureFor(EnsureFor),
    Bottlenecks(Bottlenecks),
    ShareReads(ShareReads),
    Offer(Offer),
    DrainCounted(DrainCounted),
    Service(Service),
    EndBackoffs(EndBackoffs),
    Remember(Remember),
    Recall(Recall),
    DeletedKeys(DeletedKeys),
    Store(Store),
    Unused38(Unused),
    Space(Space),
    Stays(Stays),
    Concerns(Concerns),
    Missed(Missed),
    /// For a [sparse](Demand::is_sparse) read.
    EnsureSparse(EnsureFor),
    ExportBatch(ExportBatch),
    ValidateWaiting(ValidateWaiting),
    AskOrigin(AskOrigin),
    HasFailed(HasFailed),
    FailedCheck(FailedCheck),
    ValidateListing(ValidateListing),
    Suspect(Suspect),
    LastConfirmed(LastConfirmed),
    DownloadState(DownloadState),
    IsChecking(IsChecking),
}

impl Call {
    /// The call as a peer of this revision understands it; `None` if it does not.
    pub(crate) fn for_revision(self, revision: u16) -> Option<Self> {
        match self {
            call if revision >= REVISION_REMOVALS => Some(call),
            Self::LastConfirmed(_) | Self::DownloadState(_) | Self::IsChecking(_) => None,
            Self::Intend(Intend { mut records }) => {
                records.retain(|record| !is_removal(record));
                (!records.is_empty()).then_some(Self::Intend(Intend { records }))
            }
            call => Some(call),
        }
    }
}

fn is_removal(record: &Record) -> bool {
    record.intent.register() == Register::Removal
}

/// The answer to a [`Call`] as it travels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Ensured(Ensured),
    Delta(Option<Box<Delta>>),
    Vouched(Vec<bool>),
    Refused(Rejection),
    /// Written down.
    Intended,
    Catalog(Box<Page>),
    Unused6(Unused),
    Explained(Box<KeyReport>),
    /// Written down, but the node knows a later intent for the same key, of this time.
    Superseded(HlcTimestamp),
    Gone(GoneMembers),
    Progress(Option<u64>),
    Events(Vec<String>),
    Presumed(Presumed),
    Validated(Validated),
    Activity(Activity),
    FailingKeys(Vec<(Key, String)>),
    Reaches(bool),
    Health(Box<Report>),
    FreeSpace(u64),
    Unused19(Unused),
    Usage(usage::Report),
    Noted(()),
    IsLoop(bool),
    Readable(NodeName),
    Bottlenecks(Vec<Bottleneck>),
    Offered(Offered),
    DrainCounted((Drained, DrainCounts)),
    Service(ServiceReport),
    Recalled(Option<Answer>),
    Stored(bool),
    Space(SpacePage),
    Stays(bool),
    Concerns(ConcernsReport),
    MissNoted(()),
    Exported(Vec<Option<SmallExport>>),
    CheckFailure(Option<StaleReason>),
    HasFailed(bool),
    AgeMs(Option<u64>),
    Download(Option<RunningDownload>),
    IsChecking(bool),
}

impl Reply {
    /// The answer as a peer of this revision understands it.
    pub(crate) fn for_revision(self, revision: u16) -> Self {
        match self {
            Self::Catalog(mut page) if revision < REVISION_REMOVALS => {
                page.records.retain(|record| !is_removal(record));
                Self::Catalog(page)
            }
            other => other,
        }
    }

    /// Returns the cause of a failure. It travels after the reply, which has no field for it.
    pub(crate) fn failure_kind(&mut self) -> Option<&mut FailureKind> {
        let (Self::Ensured(ensured) | Self::Validated(Validated::UpdateFailed(ensured))) = self else { return None };
        match ensured {
            Ensured::Forbidden(_, kind) | Ensured::Failed { kind, .. } | Ensured::Later { kind, .. } => Some(kind),
            Ensured::Ready(_) | Ensured::NotFound | Ensured::Pending => None,
        }
    }
}

/// Maps each call and its reply to their wire variants.
macro_rules! requests {
    ($(Call::$call:ident($request:ty) => Reply::$reply:ident($answer:ty),)*) => {
        $(
            impl From<$request> for Call {
                fn from(request: $request) -> Self {
                    Self::$call(request)
                }
            }

            impl NodeRequest for $request {
                type Answer = $answer;

                fn reply(answer: $answer) -> Reply {
                    Reply::$reply(answer)
                }

                fn read(reply: Reply) -> Result<$answer, Reply> {
                    match reply {
                        Reply::$reply(answer) => Ok(answer),
                        other => Err(other),
                    }
                }
            }
        )*
    };
}

requests! {
    Call::Refresh(Refresh) => Reply::Ensured(Ensured),
    Call::Copy(KeepCopy) => Reply::Ensured(Ensured),
    Call::Renew(Renew) => Reply::Ensured(Ensured),
    Call::FetchInstead(FetchInstead) => Reply::Ensured(Ensured),
    Call::Reaches(Reaches) => Reply::Reaches(bool),
    Call::KeyActivity(KeyActivity) => Reply::Activity(Activity),
    Call::FailingKeys(FailingKeys) => Reply::FailingKeys(Vec<(Key, String)>),
    Call::Progress(Progress) => Reply::Progress(Option<u64>),
    Call::Events(Events) => Reply::Events(Vec<String>),
    Call::Explain(Explain) => Reply::Explained(Box<KeyReport>),
    Call::Vouch(Vouch) => Reply::Vouched(Vec<bool>),
    Call::Pull(Pull) => Reply::Delta(Option<Box<Delta>>),
    Call::PullPresumed(PullPresumed) => Reply::Presumed(Presumed),
    Call::PullCatalog(PullCatalog) => Reply::Catalog(Box<Page>),
    Call::PullGone(PullGone) => Reply::Gone(GoneMembers),
    Call::Health(Health) => Reply::Health(Box<Report>),
    Call::FreeSpace(FreeSpace) => Reply::FreeSpace(u64),
    Call::Bottlenecks(Bottlenecks) => Reply::Bottlenecks(Vec<Bottleneck>),
    Call::Usage(Usage) => Reply::Usage(usage::Report),
    Call::ZoneReads(ZoneReads) => Reply::Noted(()),
    Call::LoopCheck(LoopCheck) => Reply::IsLoop(bool),
    Call::ShareReads(ShareReads) => Reply::Noted(()),
    Call::EndBackoffs(EndBackoffs) => Reply::Noted(()),
    Call::Remember(Remember) => Reply::Noted(()),
    Call::Recall(Recall) => Reply::Recalled(Option<Answer>),
    Call::DeletedKeys(DeletedKeys) => Reply::FailingKeys(Vec<(Key, String)>),
    Call::ValidateWaiting(ValidateWaiting) => Reply::Validated(Validated),
    Call::ValidateListing(ValidateListing) => Reply::Validated(Validated),
    Call::AskOrigin(AskOrigin) => Reply::CheckFailure(Option<StaleReason>),
    Call::HasFailed(HasFailed) => Reply::HasFailed(bool),
    Call::FailedCheck(FailedCheck) => Reply::CheckFailure(Option<StaleReason>),
    Call::Suspect(Suspect) => Reply::Noted(()),
    Call::LastConfirmed(LastConfirmed) => Reply::AgeMs(Option<u64>),
    Call::DownloadState(DownloadState) => Reply::Download(Option<RunningDownload>),
    Call::IsChecking(IsChecking) => Reply::IsChecking(bool),
    Call::Space(Space) => Reply::Space(SpacePage),
    Call::Stays(Stays) => Reply::Stays(bool),
    Call::Missed(Missed) => Reply::MissNoted(()),
    Call::ExportBatch(ExportBatch) => Reply::Exported(Vec<Option<SmallExport>>),
    Call::Concerns(Concerns) => Reply::Concerns(ConcernsReport),
    Call::Store(Store) => Reply::Stored(bool),
    Call::Offer(Offer) => Reply::Offered(Offered),
    Call::DrainCounted(DrainCounted) => Reply::DrainCounted((Drained, DrainCounts)),
    Call::Service(Service) => Reply::Service(ServiceReport),
}

impl From<EnsureFor> for Call {
    fn from(request: EnsureFor) -> Self {
        if request.demand.is_sparse { Self::EnsureSparse(request) } else { Self::EnsureFor(request) }
    }
}

impl NodeRequest for EnsureFor {
    type Answer = FetchState;

    fn reply(state: FetchState) -> Reply {
        match state {
            FetchState::Readable(node) => Reply::Readable(node),
            FetchState::Ended(ensured) => Reply::Ensured(ensured),
        }
    }

    fn read(reply: Reply) -> Result<FetchState, Reply> {
        match reply {
            Reply::Readable(node) => Ok(FetchState::Readable(node)),
            Reply::Ensured(ensured) => Ok(FetchState::Ended(ensured)),
            other => Err(other),
        }
    }
}

impl From<Intend> for Call {
    fn from(request: Intend) -> Self {
        Self::Intend(request)
    }
}

impl NodeRequest for Intend {
    type Answer = Option<HlcTimestamp>;

    fn reply(later: Option<HlcTimestamp>) -> Reply {
        later.map_or(Reply::Intended, Reply::Superseded)
    }

    fn read(reply: Reply) -> Result<Option<HlcTimestamp>, Reply> {
        match reply {
            Reply::Intended => Ok(None),
            Reply::Superseded(time) => Ok(Some(time)),
            other => Err(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_release_gets_no_call_that_it_does_not_know() {
        let key = Key::new("a/b").unwrap();
        for call in [
            Call::from(DownloadState { key: key.clone() }),
            IsChecking { key: key.clone(), scope: Scope::all() }.into(),
            LastConfirmed { key, scope: Scope::all() }.into(),
        ] {
            assert_eq!(call.clone().for_revision(REVISION_REMOVALS - 1), None);
            assert_eq!(call.clone().for_revision(REVISION_REMOVALS), Some(call));
        }
    }

    #[test]
    fn an_unused_call_is_malformed() {
        for number in [0, 6, 10, 15, 19, 23, 38] {
            assert!(crate::util::codec::decode::<Call>(&[number, 1, b'k', 0, 0, 0]).is_err(), "{number}");
        }
    }

    #[test]
    fn the_answer_to_another_call_is_handed_back() {
        let reply = Vouch::respond(Ok(vec![true]));
        assert_eq!(Progress::read(reply.clone()), Err(reply.clone()));
        assert_eq!(Vouch::read(reply), Ok(vec![true]));
    }
}
