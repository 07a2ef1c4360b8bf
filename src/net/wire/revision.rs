//! Protocol versions. An incompatible change gets a new ALPN name; added messages get a new revision.

/// The application protocol of a connection (RFC 7301).
pub(crate) const ALPN: &[u8] = b"datad/1";

/// The revision of the messages below that this build speaks.
pub(crate) const REVISION: u16 = 16;

/// The oldest revision that a node accepts in a hello: that of release 0.7.0.
pub(crate) const REVISION_OLDEST: u16 = 15;

/// The first revision that knows `LastConfirmed`, `DownloadState`, `IsChecking`, `Intent::Remove` and `Intent::Restore`.
pub(crate) const REVISION_REMOVALS: u16 = 16;

/// Largest gossip message, in bytes, before and after decompression: chitchat's own limit for a UDP
/// datagram.
pub(crate) const GOSSIP_BYTES_MAX: usize = 65_507;
