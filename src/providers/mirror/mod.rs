//! A pull-through mirror of a web server or a package registry: one engine, and a preset for each ecosystem.
//!
//! ```text
//!   client -> frontend -> Preset::respond -> exchange            on the node that receives the request
//!                                               | routing
//!             provider -> Files                 v                on a holder
//!                           | update, validation
//!             engine -> Preset::fetch -> fetch -> client -> origin
//! ```
//!
//! A key alone determines the request to the origin, so any node can fetch, repair or validate it.
//!
//! | file | concern |
//! | --- | --- |
//! | `config`, `provider` | settings, and the `Provider` implementation |
//! | `providers/escape`, `resource` | from URLs to keys and back (pure) |
//! | `rules`, `accept` | cache rules and content negotiation (pure) |
//! | `preset`, `presets` | what distinguishes the ecosystems |
//! | `engine`, `site` | the state of one mirror |
//! | `frontend`, `exchange`, `admission` | a client's request |
//! | `keep_alive`, `download_watch` | clients that wait for a slow index |
//! | `fetch`, `links` | a request to the origin, and the lookup of an artifact in its index |
//! | `refusals`, `answers` | absences and refusals: recognizing and storing them |
//! | `heads` | headers of immutable content without a copy |
//! | `removal`, `replaced` | indexes that the origin has removed, and artifacts that it has replaced |
//! | `gate`, `name`, `releases` | deny rules and the minimum age; how each kind names and lists versions (pure) |
//! | `moves` | packages that the origin redirects to another name |
//! | `gzip` | content encoding |
//! | `document`, `rewrite`, `html`, `repodata` | metadata with rewritten links |
//! | `spool` | large metadata on the disk, and the memory for parsing it |
//! | `format`, `corruption` | downloads without a digest, and those that failed theirs |
//! | `sharing`, `shared_origin` | content that is stored once by its digest: serving it, and fetching it |
//! | `outage` | the rule for a failing origin, and the fallbacks |
//! | `stale` | an error instead of a stale answer |
//! | `tiers` | files that only an upstream tier can still find |
//! | `holdings`, `history`, `held`, `choices` | which earlier target or generation is the most complete |
//! | `store` | a directory or a bucket as the origin |
//! | `registries` | the choice among several OCI mirrors |

mod accept;
mod admission;
mod answers;
mod choices;
mod config;
mod corruption;
mod document;
mod download_watch;
mod engine;
mod exchange;
mod fetch;
mod format;
mod frontend;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz_targets;
mod gate;
mod gzip;
mod heads;
mod held;
mod history;
mod holdings;
mod html;
mod keep_alive;
mod links;
mod moves;
mod name;
mod outage;
mod preset;
mod presets;
mod provider;
mod refusals;
mod registries;
mod releases;
mod removal;
mod replaced;
mod repodata;
mod resource;
mod rewrite;
mod rules;
mod shared_origin;
mod sharing;
mod site;
mod spool;
mod stale;
mod store;
mod tiers;

pub use self::{
    config::{IndexFallback, MirrorConfig, MirrorError, MirrorKind},
    provider::Mirror,
    rules::CacheRule,
    store::{expiring, open_store},
};
use super::escape;
