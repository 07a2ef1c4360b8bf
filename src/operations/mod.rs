//! The work that requests of clients and peers cause, across the actors that it needs.
//!
//! | file | concern |
//! | --- | --- |
//! | `peer_client` | an update copies from other nodes, within the rate limit |
//! | `update` | all replicas of a key are brought up to date |
//! | `spread` | an intent is written down everywhere |
//! | `pull` | ledgers of other members are read |
//! | `disk_watch` | how much space there is |
//! | `drain` | this node goes away without loss |
//! | `events` | what happened at all nodes, for those who watch |
//! | `explain` | why a key is where it is |
//! | `pages` | all known keys, page by page |
//! | `scan` | the local data is read and registered |
//! | `scrub` | damage to the local data is found |
//! | `publish` | a new view of the members becomes the current one |
//! | `vouch` | another node will keep what this one gives up |
//! | `last_copy` | the origin still has what only this node has |
//! | `watch`, `followed` | what this node sees of the members is sent to observers, which merge it |
//! | `sole_copies` | which keys exist only on members that are gone |

pub(crate) mod activity;
pub(crate) mod disk_watch;
pub(crate) mod drain;
pub(crate) mod events;
pub(crate) mod explain;
pub(crate) mod followed;
pub(crate) mod forget;
pub(crate) mod key_sets;
pub(crate) mod last_copy;
pub(crate) mod pages;
pub(crate) mod peer_client;
pub(crate) mod publish;
pub(crate) mod pull;
pub(crate) mod scan;
pub(crate) mod scrub;
pub(crate) mod sole_copies;
pub(crate) mod spread;
pub(crate) mod update;
pub(crate) mod vouch;
pub(crate) mod watch;
