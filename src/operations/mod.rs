//! Operations that span several actors.
//!
//! | file | concern |
//! | --- | --- |
//! | `update`, `catch_up`, `peer_client` | updating all replicas of a key, also those that were down; copying from peers |
//! | `broadcast_intent`, `forget` | persisting pins and forgets on all members |
//! | `inherit_rules` | copying the deny rules of upstream tiers |
//! | `blocks` | fetching and forgetting all blocks of a large file |
//! | `pages`, `key_sets`, `sole_copies` | scanning and selecting known keys |
//! | `explain`, `activity`, `events` | querying members about keys and events |
//! | `scan`, `scrub`, `disk_watch` | claiming, verifying and measuring the local data |
//! | `audit`, `recency` | noticing vanished data; saving the eviction order |
//! | `health`, `concerns`, `usage` | collecting the members' reports about themselves |
//! | `vouch`, `last_copy` | confirming that a copy may be dropped |
//! | `answers`, `removals`, `survey` | replicating a mirror's absences, and the removals of held keys; telling a deletion from an outage |
//! | `drain`, `retire` | leaving the cluster, or stopping for a while, without losing keys |
//! | `readiness` | noticing when a starting node is ready |
//! | `pull` | replicating ledgers |
//! | `publish` | publishing a new view of the members |
//! | `watch`, `observer_feed` | the membership feed for observers |

pub(crate) mod activity;
pub(crate) mod answers;
pub(crate) mod audit;
pub(crate) mod blocks;
pub(crate) mod broadcast_intent;
pub(crate) mod catch_up;
pub(crate) mod concerns;
pub(crate) mod disk_watch;
pub(crate) mod drain;
pub(crate) mod events;
pub(crate) mod explain;
pub(crate) mod forget;
pub(crate) mod handoff;
pub(crate) mod health;
pub(crate) mod inherit_rules;
pub(crate) mod key_sets;
pub(crate) mod last_copy;
pub(crate) mod observer_feed;
pub(crate) mod pages;
pub(crate) mod peer_client;
pub(crate) mod publish;
pub(crate) mod pull;
pub(crate) mod queues;
pub(crate) mod readiness;
pub(crate) mod recency;
pub(crate) mod removals;
pub(crate) mod retire;
pub(crate) mod scan;
pub(crate) mod scrub;
pub(crate) mod self_check;
pub(crate) mod share_reads;
pub(crate) mod sole_copies;
pub(crate) mod space;
pub(crate) mod storage_upgrade;
pub(crate) mod survey;
pub(crate) mod update;
pub(crate) mod usage;
pub(crate) mod vouch;
pub(crate) mod watch;
