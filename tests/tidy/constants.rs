//! Limits and times in the code: each is drawn by the simulator, or stands here with the reason why not.
//!
//! What the simulator draws is in `src/limits.rs` and in the configuration of a node. Faults hide where
//! a limit is reached, so a new constant belongs there unless one of these reasons holds.

use std::collections::BTreeSet;

use syn::{File, Item, ItemConst, Type, visit::Visit};

/// Rooms of which nothing but the memory provider runs in a simulated cluster.
const ELSEWHERE: [&str; 7] = ["api", "cli", "durable", "etcd", "providers", "testing", "world"];

/// The reasons, and the constants of each: a file of `src` without its ending, and their names.
const FIXED: [(&str, &[&str]); 7] = [
    (
        "a pace: how often something is looked at or tried again. Latencies, pauses and slow machines vary it",
        &[
            "actors/balancer/actor TICK RENEW_PAUSE",
            "actors/balancer/relief LOOK_INTERVAL",
            "actors/catalog/actor ROUNDS_BEFORE_PULL TICK MEND_INTERVAL",
            "actors/membership/actor GONE_TICKS GOODBYE_ROUNDS",
            "actors/membership/observer LOST_ROUNDS GONE_TICKS",
            "actors/membership/reaper LOOK_INTERVAL_MAX LOOKS",
            "actors/membership/seeking SEED_INTERVAL LONELY_SEED_TICKS",
            "actors/refresher TICK PACE WALK_INTERVAL",
            "actors/router TICK",
            "actors/updater/actor BUSY_PAUSE LOOK_INTERVAL REFUSED_PAUSE",
            "actors/updater/forgets REMOVAL_PAUSE",
            "actors/updater/job LOOKS",
            "core/balancer/hot_keys STEP HOT_SECONDS WARM_PART",
            "core/balancer/readiness ARRIVAL_SETTLES JITTER_SHARE",
            "core/balancer/watermarks PAUSE_MIN PAUSE_MAX PAUSE_URGENT_MAX SOON",
            "core/membership/clocks TOLD_EVERY RECORDED_EVERY",
            "core/membership/view ALIVE_SETTLES",
            "core/registry/follow ROUNDS_BEFORE_PULL ALONE_LOOKS",
            "core/router/attempts PAUSE_MIN PAUSE_MAX LACKING_PAUSE",
            "core/router/copy_rate BURST",
            "core/router/peer_stats OPEN_MIN OPEN_MAX HEDGE_MIN_DIVISOR",
            "core/updater/flights PAUSE_MIN PAUSE_MAX REQUEST_PAUSE_MAX",
            "gateway/listen ACCEPT_PAUSE PING_INTERVAL",
            "gateway/audit REFUSED_PAUSE",
            "gateway/operations/events KEEP_ALIVE RIGHTS_LAST",
            "gateway/operations/ready CATCH_UP_STEP",
            "gateway/progress SWEEPS",
            "gateway/rights/origin RETRY RETRY_OFFLINE",
            "gateway/watched LOOK_INTERVAL SETTLED_AFTER",
            "gateway/quiet GIVE_WAY_PAUSE",
            "key_actors/handle PAUSE",
            "key_actors/host TEND_INTERVAL LEAVE_PAUSE MOVES_AT_ONCE",
            "net/connections REDIAL_MIN REDIAL_MAX",
            "net/endpoint RESET_INTERVAL",
            "net/serve PAUSE_LOOKS",
            "node/mod DRAIN_LOOK",
            "operations/drain LOOK_INTERVAL",
            "operations/ensure RETRY",
            "operations/events RETRY LOOK",
            "operations/pull FEED_DELAY FOLLOW_RETRY",
            "operations/scan VERSIONS_AT_ONCE SCAN_BATCH_WAIT SCAN_RETRY SCAN_NEWS",
            "operations/scrub HEAL_INTERVAL LOOK_INTERVAL RECORD_INTERVAL",
            "operations/rate_limited LOOK_AGAIN",
            "operations/regain PAUSE_MIN PAUSE_MAX",
            "operations/renew PAUSE",
            "operations/send/early MOMENT PAUSE PAUSE_MAX",
            "operations/send/holders PAUSE",
            "operations/send/lookout FIRST_LOOK LOOKS PROBES",
            "operations/send/run COIN_PAUSE",
            "runtime/events WRITE_PAUSE WRITE_PAUSE_MAX",
            "runtime/together AT_ONCE HELD_BACK",
            "core/scrub/suspects FAILED_CALM READ_CALM",
            "operations/correct FAILURE_PAUSE",
            "operations/serve SUSPECT_PAUSE_MS",
            "operations/served USE_INTERVAL",
        ],
    ),
    (
        "a patience: how long another machine or the origin may take. Runs are longer, so faults exceed it",
        &[
            "actors/balancer/eviction ROUND_PATIENCE",
            "operations/last_copy ANSWER_PATIENCE",
            "actors/catalog/actor PULL_TIMEOUT",
            "actors/membership/departed ANSWER_TIMEOUT",
            "actors/membership/observer SILENCE_MAX",
            "actors/updater/job CANCEL_PATIENCE",
            "client/mod SIZES_PATIENCE SYNC_TIMEOUT",
            "core/balancer/relay BEGIN_PATIENCE COPY_PATIENCE",
            "core/updater/shares SLOW_AFTER",
            "key_actors/host GIVEN_UP_FOR GIVE_UP_PATIENCE END_PATIENCE BUSY_PATIENCE LEAVE_PATIENCE",
            "gateway/data JOIN_PATIENCE",
            "gateway/encrypted HANDSHAKE_TIMEOUT",
            "gateway/listen HEAD_TIMEOUT FIRST_REQUEST_TIMEOUT UNACKNOWLEDGED_MAX PING_TIMEOUT",
            "gateway/operations/plan PLAN_PATIENCE",
            "gateway/operations/ready CATCH_UP",
            "gateway/quiet QUIET_MIN",
            "gateway/rights/jwt CLOCKS_APART_SECONDS",
            "gateway/rights/origin PATIENCE",
            "gateway/webhook BODY_PATIENCE",
            "net/endpoint PAUSE_MIN SILENT_ROUND_TRIPS SILENT_MIN",
            "net/gossip GOSSIP_TIMEOUT",
            "net/transport DIAL_TIMEOUT OPENING_TIMEOUT",
            "node/mod DRAIN CLOSE",
            "node/waiting NAME_PATIENCE",
            "operations/disk_watch LOOK_TIMEOUT",
            "operations/drain GOODBYE",
            "operations/vouch VOUCH_TIMEOUT",
            "operations/ensure SEEN_TO_MIN ROOM_PATIENCE",
            "operations/events NEWS_PATIENCE ANSWER_PATIENCE SETTLING",
            "operations/explain PATIENCE DESCRIBE_PATIENCE",
            "operations/pull PULL_TIMEOUT SYNC_TIMEOUT",
            "operations/send/early PROGRESS_PATIENCE",
            "operations/send/holders NEWEST_PATIENCE",
            "operations/send/lookout PATIENCE ROUND_TRIPS",
            "operations/send/preview PATIENCE",
            "operations/spread SPREAD_TIMEOUT",
        ],
    ),
    (
        "a memory of hours: nothing in it expires within a run, and a shorter one breaks a promise. Clocks that are \
         passed in test it",
        &[
            "actors/balancer/eviction AFTERMATH",
            "core/balancer/doubts DOUBT SILENCE SILENCE_MAX ERRORS_IN_A_ROW",
            "core/catalog/hlc DRIFT_MAX_MS",
            "core/membership/clocks FAR",
            "core/membership/removals TOLD_FOR KEPT_FOR",
            "core/membership/roster/mod GONE_GRACE OBSERVER_GRACE",
            "core/updater/flights FETCH_MAX LATER_MAX",
            "config/policy YEAR",
            "runtime/previews LATER_MAX",
        ],
    ),
    (
        "a bound against strangers and overload: with less, requests are refused that have to succeed. Tests of the \
         file, of the gateway and of whole processes exceed it",
        &[
            "actors/catalog/actor RECORDS_MAX PATTERNS_MAX",
            "actors/membership/gossip INBOX_MAX",
            "core/balancer/watermarks RELEASES_MAX",
            "client/messages MESSAGE_BYTES_MAX KEYS_AT_ONCE",
            "core/router/attempts ENSURES_MAX VANISHED_MAX BROKEN_MAX",
            "operations/send/run RENEWALS_MAX",
            "core/router/budget SHARE_PER_REQUEST FREE_PER_SECOND BUCKET_MAX",
            "core/updater/flights WAITERS_PER_KEY_MAX",
            "gateway/admission QUERY_BYTES_MAX BODY_BYTES_MAX READINGS_MAX CHANGES_MAX PLANS_MAX EXPLANATIONS_MAX \
             LISTINGS_MAX WEBHOOKS_MAX TURN_PATIENCE",
            "gateway/background KEYS_MAX",
            "gateway/callers MINUTE BURST",
            "util/accounts ACCOUNTS_MAX SWEEP_INTERVAL",
            "gateway/paced PIECE_BYTES",
            "gateway/metrics/mod READ_INTERVAL",
            "gateway/rights/origin ANSWERS_MAX ASKED_MAX",
            "gateway/builder BACKGROUND_CHANGES_MAX REQUESTS_MAX WATCHERS_MAX CLIENT_PATIENCE",
            "gateway/encrypted HANDSHAKES_MAX",
            "gateway/listen HEAD_BYTES_MAX STREAMS_MAX SEND_BUFFER_BYTES STREAM_WINDOW_BYTES CONNECTION_WINDOW_BYTES UNSENT_BYTES",
            "gateway/operations/documents KEYS_DEFAULT KEYS_MAX",
            "operations/events ANSWER_EVENTS_MAX READ_EVENTS_MAX UNREAD_LOOKS",
            "runtime/events READERS_MAX",
            "gateway/operations/plan PLAN_NAMES_MAX WEIGHT_MAX PLAN_WEIGHT_MAX",
            "gateway/progress BYTES_MIN PIECE_BYTES FAST_BYTES FAST_PIECE_BYTES",
            "gateway/webhook BODY_BYTES_MAX",
            "net/congestion WINDOW_MIN_BYTES",
            "net/endpoint GOSSIP_IN_FLIGHT_MAX",
            "net/peer CLIENT_STREAMS_MAX EXPORT_STREAMS_MAX PART_STREAMS_MAX",
            "net/transport HANDSHAKES_MAX HANDSHAKE_COST HANDSHAKES_AHEAD GOSSIP_COST GOSSIP_AHEAD PEER_STREAMS_MAX PEER_GOSSIP_STREAMS_MAX SEND_WINDOW_BYTES",
            "operations/ensure HOPS NO_ROOM_RETRY_MS",
            "operations/send/relay RELAYS_MAX",
            "operations/send/replay REPLAY_BYTES_MAX",
            "operations/serve USES_MAX",
            "operations/send/resumable RESUMES_MAX",
            "runtime/admission PEER_REQUESTS_MAX PEER_EXPORTS_MAX PEER_PARTS_MAX PEER_INTENTS_MAX DESCRIBING_MAX",
            "runtime/gossip WATCHERS_MAX",
            "runtime/previews AT_ONCE",
            "provider/messages REPLY_BYTES_MAX",
            "runtime/routing LONG_WAITS_MAX",
            "runtime/watches WATCHES_MAX",
            "util/places KEPT_SHARE SMALL_SHARE",
            "wiring/supervisor RESTARTS_MAX RESTART_WINDOW",
        ],
    ),
    (
        "a bound of what is remembered: with less, a node forgets what it has promised to know. Tests of the file fill it",
        &[
            "actors/balancer/candidates WALK_KEYS_MAX",
            "actors/balancer/eviction ORIGINS_AT_ONCE",
            "actors/catalog/journal ASIDE_MAX",
            "actors/membership/identities DIGEST_BYTES_MAX WAITING_MAX",
            "actors/membership/observer FOLLOWED",
            "core/balancer/doubts KEYS_MAX ORIGINS_MAX",
            "core/balancer/hot_keys HOT_BYTES_MAX WATCHED_MAX",
            "core/balancer/last_access GENERATION_KEYS",
            "core/catalog/frames SEARCH_BYTES_MAX",
            "core/events/feed BEHIND_MAX",
            "gateway/answered BEHIND_MAX",
            "core/events/log COPIES_MAX OTHERS_MAX CAUSES_FOR_MS",
            "core/membership/gone GONE_MAX",
            "core/membership/removals REMOVALS_MAX",
            "core/registry/log DEAD_MIN",
            "core/router/latencies KEPT FEW",
            "core/router/versions SEEN_MAX SOUGHT_MAX PARTS SEARCHES_KEPT",
            "core/scrub/suspects CHECKED_MAX WAITING_MAX",
            "core/updater/flights MEMORIES_MAX",
            "runtime/repeated BYTES_MAX ENTRY_BYTES ASKED_MAX",
            "net/connections ADDRESSES_MAX",
            "operations/events RECENT_MS LATE_MS",
            "operations/followed NODES_MAX",
            "runtime/events ADDED_BYTES_MAX",
            "runtime/integrity RECORDED_MAX",
            "runtime/previews REFUSALS_MAX",
            "runtime/watches BEHIND_MAX",
        ],
    ),
    (
        "a form: of messages, files, keys or tables. Another number is another program",
        &[
            "actors/membership/identities HEAD_BYTES KIND_AT SYN SYN_ACK STANDING_BYTES",
            "config REPLICAS_MAX",
            "config/policy JITTER",
            "core/balancer/relay FIRST",
            "core/catalog/frames HEAD_BYTES ENTRIES_MAX",
            "core/membership/removals REMOVED",
            "core/membership/roster/gone DEAD",
            "core/placement/ring WEIGHT_SHARE WEIGHT_MAX OWNERS_MAX NODES_MAX",
            "core/registry/claim REASON_BYTES_MAX",
            "core/registry/index SLOTS_MAX MOVED_AT_ONCE TABLES MARKS",
            "core/registry/log STATE_BITS NONE FETCHING READY FAILED TABLES",
            "core/router/budget COIN",
            "core/router/peer_stats EWMA_SHIFT",
            "key KEY_BYTES_MAX NODE_NAME_BYTES_MAX",
            "net/credentials KEY_BYTES",
            "net/exchange CHUNK_BYTES FIRST_CHUNK_BYTES",
            "net/refusal ACCESS_DENIED BAD_CERTIFICATE CERTIFICATE_REVOKED CERTIFICATE_EXPIRED UNKNOWN_CA DECRYPT_ERROR \
             CERTIFICATE_REQUIRED NO_APPLICATION_PROTOCOL",
            "net/wire/revision REVISION REVISION_OLDEST REVISION_OUTDATED REVISION_ELSEWHERE REVISION_RELAY REVISION_VERSIONS",
            "net/wire/revision REVISION_PRESUMED GOSSIP_BYTES_MAX",
            "provider/at_least PART_BYTES_MAX",
            "provider/version COUNT_BITS",
            "util/codec FRAME_BYTES_MAX OPENING_BYTES_MAX PREFIX_BYTES",
        ],
    ),
    (
        "for people: how much a document or a text shows",
        &[
            "client/listed EXPLAINED ASKED_AT_ONCE SIZES_PATIENCE",
            "client/mod SIZES_AT_ONCE",
            "client/status SHORTAGES_SHOWN SHORTAGES_EXPLAINED ASKED_AT_ONCE",
            "core/membership/seeds NAMED_MAX",
            "core/membership/settings VALUE_BYTES_MAX",
            "core/placement/forecast SAMPLE_KEYS",
            "core/events/log TEXT_CHARS_MAX",
            "gateway/access NAME_CHARS_SHOWN",
            "gateway/audit PATH_CHARS_SHOWN",
            "gateway/metrics/mod CLIENTS_NAMED",
            "operations/drain NAMED_MAX",
        ],
    ),
];

/// The constants of a file that are numbers or times, without those of its tests.
#[derive(Default)]
struct Constants(Vec<String>);

impl<'ast> Visit<'ast> for Constants {
    fn visit_item(&mut self, item: &'ast Item) {
        let is_test = |item: &syn::ItemMod| {
            item.attrs.iter().any(|attribute| {
                attribute.path().is_ident("cfg")
                    && attribute.parse_args::<syn::Path>().is_ok_and(|of| of.is_ident("test"))
            })
        };
        if !matches!(item, Item::Mod(item) if is_test(item)) {
            syn::visit::visit_item(self, item);
        }
    }

    fn visit_item_const(&mut self, constant: &'ast ItemConst) {
        let numbers = ["Duration", "usize", "u8", "u16", "u32", "u64", "i64", "f64"];
        if let Type::Path(of) = &*constant.ty
            && of.path.get_ident().is_some_and(|name| numbers.iter().any(|number| name == number))
        {
            self.0.push(constant.ident.to_string());
        }
    }
}

fn constants(file: &File) -> Vec<String> {
    let mut found = Constants::default();
    found.visit_file(file);
    found.0
}

#[test]
fn every_limit_is_drawn_by_the_simulator_or_has_a_reason_why_not() {
    let mut listed = BTreeSet::new();
    for entry in FIXED.iter().flat_map(|(_, entries)| *entries) {
        let (file, names) = entry.split_once(' ').expect(entry);
        for name in names.split_whitespace() {
            assert!(listed.insert(format!("{file} {name}")), "{file} {name} is listed twice");
        }
    }
    let mut found = BTreeSet::new();
    for (file, text) in crate::sources("src") {
        let is_test = ["tests", "harness", "convergence"].iter().any(|name| file.contains(name));
        if !is_test && !ELSEWHERE.contains(&crate::room(&file)) {
            let names = constants(&syn::parse_file(&text).expect(&file));
            found.extend(names.into_iter().map(|name| format!("{} {name}", file.trim_end_matches(".rs"))));
        }
    }
    let difference =
        |one: &BTreeSet<String>, other: &BTreeSet<String>| one.difference(other).cloned().collect::<Vec<_>>();
    assert_eq!(difference(&found, &listed), Vec::<String>::new(), "draw them in src/limits.rs, or list them here");
    assert_eq!(difference(&listed, &found), Vec::<String>::new(), "these are not there any more");
}

#[test]
fn constants_are_found_outside_of_tests() {
    let text = "const A: usize = 1; const B: &str = \"\"; mod m { pub const C: Duration = D; } \
                #[cfg(test)] mod tests { const E: u8 = 0; }";
    assert_eq!(constants(&syn::parse_file(text).unwrap()), ["A", "C"]);
}
