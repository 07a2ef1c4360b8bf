//! Protocol versions. An incompatible change gets a new ALPN name; added messages get a new revision.

/// The application protocol of a connection (RFC 7301).
pub(crate) const ALPN: &[u8] = b"datad/1";

/// The revision of the messages below that this build speaks.
pub(crate) const REVISION: u16 = 16;

/// The revision of release 0.5.0, which the simulator runs beside this one.
pub(crate) const REVISION_PREVIOUS_RELEASE: u16 = 10;

/// The oldest revision that a node accepts in a hello: that of release 0.1.0.
pub(crate) const REVISION_OLDEST: u16 = 5;

/// The first revision that knows `Renew`, `Events`, `Purpose::Message` and claims with more to them, such as the
/// version of the data, and skips what follows the known fields at the end of a message.
pub(crate) const REVISION_VERSIONS: u16 = 6;

/// The first revision that knows `PullPresumed`.
pub(crate) const REVISION_PRESUMED: u16 = 7;

/// The first revision that knows `Validate`, `KeyActivity` and `FailingKeys`.
pub(crate) const REVISION_VALIDATE: u16 = 8;

/// The first revision that knows `FetchInstead`, `ValidateInstead`, `Reaches` and `Purpose::RelayExport`.
pub(crate) const REVISION_FAILOVER: u16 = 8;

/// The first revision that reads compressed gossip.
pub(crate) const REVISION_COMPRESSED_GOSSIP: u16 = 8;

/// The first revision that knows `LoopCheck`, and sends a `FailureKind` after each reply.
pub(crate) const REVISION_CAUSES: u16 = 9;

/// The first revision that knows `Stays`, `Concerns`, `Missed`, `EnsureSparse`, `ExportBatch`, `ResponseHead::Working` and
/// `StreamHeader::Multiplex`.
pub(crate) const REVISION_CONCERNS: u16 = 10;

/// The first revision that knows `ValidateWaiting`, `AskOrigin`, `HasFailed`, `FailedCheck`, `StaleReason::Revoked` and
/// `Rejection::NotForwarded`.
pub(crate) const REVISION_VERDICTS: u16 = 11;

/// The first revision that knows `StreamHeader::MultiplexPaired` and `StreamHeader::LargeReplies`.
pub(crate) const REVISION_PAIRS: u16 = 12;

/// The first revision that knows `ValidateListing` and `Validated::Listed`.
pub(crate) const REVISION_LISTINGS: u16 = 13;

/// The first revision that knows `Command::StartTraced`.
pub(crate) const REVISION_TRACED_CALLS: u16 = 14;

/// The first revision that knows `Suspect`.
pub(crate) const REVISION_SUSPICIONS: u16 = 15;

/// The first revision that knows `LastConfirmed`, `Intent::Remove` and `Intent::Restore`.
pub(crate) const REVISION_REMOVALS: u16 = 16;

/// Largest gossip message, in bytes, before and after decompression: chitchat's own limit for a UDP
/// datagram.
pub(crate) const GOSSIP_BYTES_MAX: usize = 65_507;
