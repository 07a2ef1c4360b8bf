//! The bare mirrors on this node's disk. All files extend one type, [`Mirrors`](store::Mirrors).
//!
//! ```text
//!   absent --> staged ---------> current <-------------------------------------------.
//!              clone,    rename     |                                                |
//!              first_pack           | the origin lists something else                |
//!                                   v                                                |
//!                                behind --- a client wants some tips ----> obtain    |
//!                                   |                                        |       |
//!                                   |                                        v       |
//!                                   '--- a pending fetch ------> sync --> transfer --' commit
//!                                        or a refresh                        |
//!                                                                         receive, or git fetch
//! ```
//!
//! While a mirror is behind, clients get the origin's listing. A current one is repacked and pruned in the background.
//! A first mirror may be [partial](super::protocol::coverage) until its first `refresh`. A damaged one is staged again.
//!
//! **Getting data.** The first five go from the whole update down to one request.
//!
//! | file | its job | changes references |
//! | --- | --- | --- |
//! | `refresh` | the full update that the updater runs: chooses between `clone`, `sync` and `replicate` | through those |
//! | `sync` | makes the references of a scope match a listing, in steps | all of the scope, and deletes some |
//! | `obtain` | gets just the objects that a client waits for | only those that point at them |
//! | `transfer` | one fetch of given ids, from the origin or a peer | no |
//! | `receive` | the quick way of `transfer`: one request, piped into `git index-pack` | no |
//! | `by_id` | gets objects that no listing has shown, and expires them | hidden ones |
//! | `fast_forward` | replaces `sync` if an upstream tier's listing is stale | only forward |
//! | `replicate` | copies a peer's mirror into an existing one | all |
//! | `clone` | creates a mirror in a staging folder, and publishes it | all |
//! | `first_pack`, `offers` | let full clones read a new mirror's download | |
//! | `copy_from_bundle` | seeds a new replica from its peers' bundles | |
//! | `shallow_fetch`, `snapshots` | single commits, for browsing without a mirror | |
//!
//! **State.**
//!
//! | file | its job |
//! | --- | --- |
//! | `store` | the type `Mirrors` |
//! | `commit`, `ref_files` | lock the references, and write them with their version |
//! | `activity` | orders concurrent updates, and lets them share downloads |
//! | `findings` | keeps recent listings |
//! | `readers` | tracks the requests that read a mirror |
//! | `scratch`, `sweep` | keep what a killed git leaves out of a mirror, or delete it |
//!
//! **Reading.**
//!
//! | file | answers |
//! | --- | --- |
//! | `inspect` | what are the references and the version? |
//! | `listed` | what has the origin listed that the mirror lacks? |
//! | `history` | what do the tips reach? |
//! | `objects` | what is in an object? |
//! | `verify` | is the mirror damaged? |
//! | `queries` | caches and limits those questions |
//!
//! **Maintenance.**
//!
//! | file | its job |
//! | --- | --- |
//! | `maintenance`, `maintain` | the queue, and one run |
//! | `packs`, `layout` | list the packs, and decide what is due |
//! | `repack`, `indexing`, `prune` | merge packs, write bitmaps and graphs, delete unreachable objects |

pub(super) mod activity;
mod by_id;
mod clone;
pub(super) mod commit;
mod copy_from_bundle;
mod fast_forward;
pub(super) mod findings;
mod first_pack;
mod history;
mod indexing;
pub(super) mod inspect;
mod layout;
mod listed;
mod maintain;
pub(super) mod maintenance;
pub(super) mod objects;
mod obtain;
pub(super) mod offers;
mod packs;
mod prune;
pub(super) mod queries;
pub(super) mod readers;
mod receive;
mod ref_files;
mod refresh;
mod repack;
pub(super) mod replicate;
mod scratch;
mod shallow_fetch;
pub(super) mod snapshots;
pub(super) mod store;
mod sweep;
pub(super) mod sync;
mod transfer;
mod verify;
