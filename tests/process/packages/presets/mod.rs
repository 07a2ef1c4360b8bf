//! What needs no real client and no command: nodes in this process, on a paused clock.

mod deadlines;
mod error_pages;
mod gated;
mod generations;
mod hangs;
mod inherited_rules;
mod keep_alive;
mod lifetimes;
mod nodes;
mod pointers;
mod protocols;
mod quirks;
mod rules;
mod slow;
mod stalls;
mod steering;
mod tiers;
mod variants;
