//! The bytes of every message, pinned: a change that an older node cannot read fails here.

use std::fmt::Debug;

use serde::{Serialize, de::DeserializeOwned};

use super::{calls::*, reports::*, *};
use crate::{
    core::{
        catalog::{HlcTimestamp, Intent, Page, Stamp},
        membership::{GoneMember, GoneMembers, RemovedMember},
        registry::{Change, ClaimState, Incarnation, Presumption, Version},
    },
    key::{Key, NodeName},
    route_error::FailureKind,
    util::codec,
};

/// Encodes, compares with the pinned bytes, and decodes again.
fn pinned<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, golden: &str) {
    let bytes = codec::encode(value).unwrap();
    assert_eq!(hex::encode(&bytes), golden, "the wire form of {value:?} changed: older nodes cannot read it");
    assert_eq!(&codec::decode::<T>(&bytes).unwrap(), value);
}

#[test]
fn the_wire_form_of_every_message_is_pinned() {
    let key = Key::new("a/b").unwrap();
    let name = NodeName::new("n1").unwrap();
    let advertise = "127.0.0.1:7".parse().unwrap();
    let hello = Hello { revision: 1, name: name.clone(), incarnation: 5, advertise };
    let position = Position { incarnation: Incarnation(1), version: Version(2), base: Version(3) };
    let change = |version, state| Change { version: Version(version), key: key.clone(), state };
    let delta = Delta {
        incarnation: Incarnation(1),
        from: Version(0),
        to: Version(300),
        reach: Version(2),
        head: Version(301),
        floor: Version(1),
        scanned: Some(Version(9)),
        changes: vec![
            change(3, None),
            change(4, Some(ClaimState::Fetching)),
            change(5, Some(ClaimState::READY)),
            change(300, Some(ClaimState::failed("x", 8))),
        ],
    };
    fn call(request: impl NodeRequest) -> StreamHeader {
        StreamHeader::Call(request.into())
    }
    pinned(&StreamHeader::Hello(hello.clone()), "0001026e3105007f00000107");
    let from = vec![name.clone()];
    pinned(&call(Refresh { key: key.clone(), from, timeout_ms: 1 }), "010103612f6201026e3101");
    pinned(&call(Pull { node: name.clone(), position }), "0102026e31010203");
    pinned(&call(Vouch { keys: vec![key.clone()], ring: 1 }), "01030103612f6201");
    let stamp = Stamp { time: HlcTimestamp { ms: 300, count: 2 }, node: name.clone() };
    let records: Vec<Record> = [Intent::Pin { replicas: 3 }, Intent::Unpin, Intent::Forget]
        .map(|intent| Record { key: key.clone(), stamp: stamp.clone(), intent })
        .into();
    let intents = "0303612f62fb2c0102026e31000303612f62fb2c0102026e310103612f62fb2c0102026e3102";
    pinned(&call(Intend { records: records.clone() }), &format!("0104{intents}"));
    pinned(&call(PullCatalog { after: Some(key.clone()) }), "01050103612f62");
    pinned(&call(Explain { key: key.clone() }), "010703612f62");
    let data = Data { version: Some("v".into()), bytes: Some(3), updated_ms: None };
    let report = KeyReport {
        node: name.clone(),
        state: Some(Holding::Ready),
        data: Some(data),
        refresh_in_ms: Some(300),
        intention: Intended { action: Action::Copy, waits_for: Some("w".into()) },
        ring: 7,
    };
    pinned(&Reply::Explained(Box::new(report)), "07026e3101010101017601030001fb2c010101017707");
    pinned(&Reply::Refused(Rejection::Elsewhere { ring: 7 }), "030507");
    pinned(&Reply::Refused(Rejection::Unreachable("m".into())), "0306016d");
    pinned(&Reply::Refused(Rejection::NotForwarded("m".into())), "0308016d");
    let busy = Rejection::Busy { retry_after_ms: 300 };
    pinned(&Reply::Refused(busy), "0307fb2c01");
    pinned(&call(PullGone), "0108");
    pinned(&call(KeepCopy { key: key.clone() }), "010903612f62");
    let gone = GoneMember { name: name.clone(), incarnation: 5, address: advertise, weight: 100, left: true, age_s: 9 };
    let removed = RemovedMember { name: name.clone(), incarnation: 5, age_s: 300 };
    let gone = vec![gone];
    let removed = vec![removed];
    pinned(&Reply::Gone(GoneMembers { gone, removed }), "0901026e3105007f0000010764010901026e3105fb2c01");
    pinned(&Purpose::Relay { to: name.clone() }, "02026e31");
    pinned(&Purpose::Part, "03");
    pinned(&Purpose::Message { to: None }, "0400");
    pinned(&Purpose::Message { to: Some(name.clone()) }, "0401026e31");
    pinned(&call(Progress { key: key.clone() }), "010b03612f62");
    pinned(&Reply::Progress(Some(300)), "0a01fb2c01");
    let at_least = "c0ffee".parse().unwrap();
    pinned(&call(Renew { key: key.clone(), at_least, timeout_ms: 300 }), "010c03612f6206633066666565fb2c01");
    pinned(&call(Events { after: 300, key: Some(key.clone()), timeout_ms: 1 }), "010dfb2c010103612f6201");
    pinned(&Reply::Events(vec!["{}".into()]), "0b01027b7d");
    let known = Presumption { at: (position.incarnation, position.version), keys: 3 };
    pinned(&call(PullPresumed { node: name.clone(), known, after: Some(key.clone()) }), "010e026e310102030103612f62");
    let presumed = vec![(key.clone(), "1.2-0a0b0c0d".parse().unwrap())];
    pinned(&Reply::Presumed(presumed), "0c0103612f620c312e322d3061306230633064");
    pinned(&Reply::Superseded(stamp.time), "08fb2c0102");
    pinned(&Reply::Intended, "04");
    let versioned = ClaimState::Ready("1.2-0a0b0c0d".parse().unwrap());
    pinned(&versioned, "03010c00000000000100020a0b0c0d");
    let page = Page { floor: stamp.time, records, next: Some(key.clone()) };
    pinned(&Reply::Catalog(Box::new(page)), &format!("05fb2c0102{intents}0103612f62"));
    pinned(&StreamHeader::Feed(position), "02010203");
    let head = RequestHead {
        key: key.clone(),
        purpose: Purpose::Export,
        method: "GET".into(),
        target: "/a/b?c".into(),
        headers: vec![("x".into(), vec![1])],
    };
    pinned(&StreamHeader::Exchange(head), "0303612f620103474554062f612f623f630101780101");
    pinned(&StreamHeader::Watch, "04");
    let facts = vec![("state".to_owned(), "serving".to_owned())];
    let seen = vec![MemberSeen { name: name.clone(), incarnation: 5, address: advertise, alive: true, facts }];
    let news = MemberNews { seen, unseen: vec![(name.clone(), 4)], more: true };
    pinned(&news, "01026e3105007f0000010701010573746174650773657276696e6701026e310401");
    pinned(&HelloReply::Welcome(hello), "0001026e3105007f00000107");
    pinned(
        &HelloReply::Refused(HelloRefusal::NameInUse { name: name.clone(), at: advertise }),
        "0101026e31007f00000107",
    );
    let outdated = HelloRefusal::Outdated { name: name.clone(), incarnation: 300 };
    pinned(&HelloReply::Refused(outdated), "0104026e31fb2c01");
    pinned(&Reply::Ensured(Ensured::Ready(vec![name.clone()])), "000001026e31");
    let failed =
        Ensured::Failed { node: name.clone(), reason: "r".into(), retry_after_ms: 2, kind: FailureKind::Other };
    pinned(&Reply::Ensured(failed), "0003026e31017202");
    let later = Ensured::Later { node: name, reason: "r".into(), retry_after_ms: 2, kind: FailureKind::Other };
    pinned(&Reply::Ensured(later), "0005026e31017202");
    pinned(&Reply::Vouched(vec![true, false]), "02020100");
    pinned(&Reply::Refused(Rejection::Malformed("m".into())), "0304016d");
    let golden = "01010100fb2c0102fb2d01010109040303612f62000403612f6201000503612f620101fb2c0103612f620102017808";
    pinned(&Reply::Delta(Some(Box::new(delta))), golden);
    pinned(&ResponseHead::Answer { status: 200, headers: vec![] }, "00c800");
    pinned(&ResponseHead::Refused(Rejection::NotHeld), "0100");
    pinned(&ResponseHead::Working, "02");
}

#[test]
fn the_wire_form_of_causes_and_loop_checks_is_pinned() {
    use crate::provider::tier::{Chain, NodeId};
    use FailureKind::*;
    pinned(&[Other, NoStore, Loop, NoRoom, NodeFull], "0001020304");
    let check = LoopCheck { key: Key::new("a/b").unwrap(), chain: Chain::default().with(NodeId(7)) };
    pinned(&StreamHeader::Call(check.into()), "011a03612f620107");
    pinned(&Reply::IsLoop(true), "1601");
}

#[test]
fn the_wire_form_of_service_reports_is_pinned() {
    use crate::core::served::{Served, ServiceReport};
    pinned(&Call::from(Service { minutes: 5 }), "2005");
    let report = ServiceReport {
        sources: [("s".into(), Served { requests: 2, failed: 1, ..Served::default() })].into(),
        failures: [("s".into(), (3, "c".into()))].into(),
        retention_seconds: Some(4),
    };
    pinned(&Reply::Service(report), &format!("1b010173{}02010101730301630104", "00".repeat(40)));
}

#[test]
fn the_wire_form_of_reads_and_handoffs_is_pinned() {
    let key = Key::new("k").unwrap();
    let reads = crate::core::balancer::ReadReport { new: 1, count: 2, age_ms: 3 };
    pinned(&Call::from(EndBackoffs { pattern: key.clone() }), "21016b");
    pinned(&Call::from(ShareReads { reports: vec![(key.clone(), reads)] }), "1d01016b010203");
    pinned(&Call::from(Offer { key, reads }), "1e016b010203");
    pinned(&Call::from(DrainCounted(DrainUntil { force: true, timeout: DrainTimeout::Total(5) })), "1f010005");
    pinned(&[Offered::Taken, Offered::NoSpace].map(Reply::Offered), "19001901");
    let drained = Drained { left: true, remaining: 0, keys: Vec::new() };
    pinned(&Reply::DrainCounted((drained, DrainCounts { unchecked: 1, handed_off: 2, evicted: 3 })), "1a010000010203");
}

#[test]
fn the_wire_form_of_validations_is_pinned() {
    use crate::core::router::{StaleReason, Validated};
    let fresh = Validated::Fresh { version: "1.2-0a0b0c0d".parse().unwrap(), age_ms: 7 };
    pinned(&Reply::Validated(fresh), "0d000c312e322d306130623063306407");
    pinned(&Reply::Validated(Validated::Stale(StaleReason::Unchecked)), "0d0105");
    pinned(&Reply::Validated(Validated::UpdateFailed(Ensured::Pending)), "0d0204");
}

#[test]
fn queries_about_key_activity_have_not_changed() {
    use super::calls::{Activity, FailingKeys, KeyActivity};
    let call = |call: super::Call| StreamHeader::Call(call);
    let key = Key::new("a/b").unwrap();
    pinned(&call(KeyActivity { key: key.clone() }.into()), "011003612f62");
    pinned(&call(FailingKeys { prefix: "a".into(), after: Some(key.clone()) }.into()), "011101610103612f62");
    pinned(&Reply::Activity(Activity { idle_seconds: Some(7), failed: true, not_found: false }), "0e01070100");
    pinned(&Reply::FailingKeys(vec![(key, "x".into())]), "0f0103612f620178");
}

#[test]
fn the_wire_form_of_failovers_is_pinned() {
    use crate::core::router::Validated;
    let key = Key::new("a/b").unwrap();
    let node = NodeName::new("n1").unwrap();
    let fetch = calls::FetchInstead { key, kind: calls::FetchKind::Refresh, timeout_ms: 7 };
    pinned(&StreamHeader::Call(fetch.into()), "011203612f620207");
    pinned(&StreamHeader::Call(calls::Reaches { node: node.clone() }.into()), "0114026e31");
    pinned(&Reply::Reaches(true), "1001");
    pinned(&Purpose::RelayExport { to: node.clone() }, "05026e31");
    let fresh = Validated::FreshAt { node, version: "1.2-0a0b0c0d".parse().unwrap() };
    pinned(&Reply::Validated(fresh), "0d03026e310c312e322d3061306230633064");
}

#[test]
fn calls_of_the_operator_tools_have_not_changed() {
    let call = |call: super::Call| StreamHeader::Call(call);
    pinned(&call(calls::Health.into()), "0115");
    pinned(&call(calls::FreeSpace.into()), "0116");
    let report = crate::core::health::Report { is_scanning: true, vanished: Some(5), ..Default::default() };
    pinned(&Reply::Health(report.into()), "1100010000000000010500");
    pinned(&Reply::FreeSpace(9), "1209");
}

#[test]
fn the_usage_call_has_not_changed() {
    use crate::core::usage::{Counts, MINUTE_MS, Report, SourceReport};
    pinned(&StreamHeader::Call(calls::Usage.into()), "0118");
    let mut source = SourceReport { problems: [("o".to_owned(), "k".to_owned())].into(), ..Default::default() };
    let counts = Counts { requests: 1, hits: 2, misses: 3, errors: 4, served_bytes: 5, fetched_bytes: 6 };
    source.series.add(7 * MINUTE_MS, counts);
    let report = Report { now_ms: 9, sources: [("a".to_owned(), source)].into() };
    pinned(&Reply::Usage(report), "1409010161010701020304050601016f016b");
}

#[test]
fn the_report_of_zone_reads_has_not_changed() {
    let reads = vec![(Key::new("k").unwrap(), 2)];
    pinned(&StreamHeader::Call(calls::ZoneReads { reads }.into()), "011901016b02");
    pinned(&Reply::Noted(()), "15");
}

#[test]
fn the_wire_form_of_demands_and_bottlenecks_is_pinned() {
    use crate::core::updater::{Bottleneck, Consumer, Demand, Limit};
    let key = Key::new("a").unwrap();
    let demand =
        Demand { consumer: Consumer::Client(7), can_bypass: true, dependents: [key.clone()].into(), is_sparse: false };
    let call = Ensure { key: key.clone(), timeout_ms: 9, hops: 1, ring: 2 };
    let call = super::calls::EnsureFor { call, is_create: false, demand, until_readable: true };
    pinned(&StreamHeader::Call(Call::EnsureSparse(call.clone())), "012b01610901020000070101016101");
    pinned(&StreamHeader::Call(call.into()), "011b01610901020000070101016101");
    pinned(&Reply::Readable(NodeName::new("n").unwrap()), "17016e");
    let lane = crate::provider::Lane::Large;
    let waited = std::time::Duration::from_secs(3);
    let bottleneck = Bottleneck { lane, limit: Limit::Origin(4), key, waited, is_current: true };
    pinned(&Reply::Bottlenecks(vec![bottleneck]), "18010201040161030001");
}

#[test]
fn the_wire_form_of_answers_is_pinned() {
    let key = Key::new("k").unwrap();
    let answer = Some(crate::provider::Answer { status: 200, reason: "r".into(), origin: "o".into() });
    pinned(&Call::from(Remember { key: key.clone(), answer }), "22016b01c80172016f");
    pinned(&Call::from(super::calls::Store { key: key.clone(), content: "c".into() }), "25016b0163");
    pinned(&Reply::Stored(true), "1d01");
    pinned(&Call::from(Recall { key }), "23016b");
    pinned(&Call::from(DeletedKeys(FailingKeys { prefix: "k".into(), after: None })), "24016b00");
    pinned(&Reply::Recalled(None), "1c00");
}

#[test]
fn the_wire_form_of_stops_and_concerns_is_pinned() {
    use super::calls::{Concerns, ConcernsReport, Stays};
    pinned(&StreamHeader::Call(Stays.into()), "0128");
    pinned(&Reply::Stays(true), "1f01");
    pinned(&StreamHeader::Call(Concerns { chain: vec![vec![7]] }.into()), "0129010107");
    let concerns = vec![crate::core::health::Concern::new(crate::core::health::Topic::Dns, "a".into())];
    pinned(&Reply::Concerns(ConcernsReport { concerns, chain: Vec::new(), trusts_caller: true }), "20010201610001");
}

#[test]
fn the_wire_form_of_multiplexed_calls_and_missed_updates_is_pinned() {
    use super::{
        calls::Missed,
        multiplex::{CallId, Command, PairId, Part, ServiceCall},
    };
    let key = crate::key::Key::new("k").unwrap();
    let call = ServiceCall { path: "p".into(), key: key.clone(), body: "b".into() };
    pinned(&StreamHeader::Multiplex, "05");
    pinned(&StreamHeader::MultiplexPaired(PairId(1)), "0601");
    pinned(&StreamHeader::LargeReplies(PairId(1)), "0701");
    pinned(&Command::StartTraced(CallId(7), call.clone(), vec![("t".into(), vec![1])]), "02070170016b01620101740101");
    let received = super::multiplex::ReceivedCall { path: "p", key: key.clone(), body: b"b" };
    assert_eq!(crate::util::codec::decode_frame(&crate::util::codec::encode(&call).unwrap()).ok(), Some(received));
    pinned(&vec![Command::Start(CallId(7), call), Command::Cancel(CallId(7))], "0200070170016b01620107");
    let parts =
        [Part::Piece("a".into()), Part::Reply("b".into()), Part::Last("".into()), Part::Refused(Rejection::NotHeld)];
    pinned(&parts, "00016101016202000300");
    pinned(&StreamHeader::Call(Missed { key, by: Vec::new() }.into()), "012a016b00");
    pinned(&Reply::MissNoted(()), "21");
}

#[test]
fn the_wire_form_of_a_batch_of_copies_is_pinned() {
    let keys = vec![Key::new("k").unwrap()];
    pinned(&StreamHeader::Call(ExportBatch { keys }.into()), "012c01016b");
    let export = SmallExport { version: "1.2-0a0b0c0d".parse().unwrap(), body: "b".into() };
    pinned(&Reply::Exported(vec![None, Some(export)]), "220200010c312e322d30613062306330640162");
}

#[test]
fn the_wire_form_of_verdicts_on_origins_is_pinned() {
    use super::calls::{AskOrigin, FailedCheck, HasFailed, Validate, ValidateScope, ValidateWaiting};
    use crate::{
        core::router::{StaleReason, Wait},
        provider::Scope,
    };
    let key = Key::new("k").unwrap();
    let scope = Scope::from_iter(["a"]);
    let call = ValidateScope {
        call: Validate { key: key.clone(), max_age_ms: 7 },
        scope: scope.clone(),
        may_fail_over: false,
    };
    let call = ValidateWaiting { call, wait: Wait::Verdict };
    pinned(&StreamHeader::Call(call.clone().into()), "012d016b070101610001");
    pinned(&StreamHeader::Call(super::calls::ValidateListing(call).into()), "0131016b070101610001");
    pinned(&StreamHeader::Call(AskOrigin { key: key.clone(), scope, wait: Wait::Brief }.into()), "012e016b01016100");
    pinned(&StreamHeader::Call(HasFailed { key: key.clone() }.into()), "012f016b");
    pinned(&StreamHeader::Call(super::calls::Suspect::Origin(vec![key.clone()]).into()), "01320001016b");
    pinned(&StreamHeader::Call(super::calls::Suspect::Key(key.clone()).into()), "013201016b");
    pinned(&StreamHeader::Call(FailedCheck { key }.into()), "0130016b");
    pinned(&Reply::CheckFailure(Some(StaleReason::Revoked)), "230106");
    pinned(&Reply::HasFailed(true), "2401");
}

#[test]
fn the_wire_form_of_downloads_is_pinned() {
    use crate::provider::RunningDownload;
    let millis = std::time::Duration::from_millis;
    let download = RunningDownload::new("t".to_owned(), millis(7), millis(2), Some(millis(9)));
    pinned(&StreamHeader::Call(super::calls::DownloadState { key: Key::new("k").unwrap() }.into()), "0134016b");
    pinned(&Reply::Download(Some(download)), "260101017407020109");
    let is_checking = super::calls::IsChecking { key: Key::new("k").unwrap(), scope: crate::provider::Scope::all() };
    pinned(&StreamHeader::Call(is_checking.into()), "0135016b0100");
    pinned(&Reply::IsChecking(true), "2701");
}

#[test]
fn the_wire_form_of_removals_is_pinned() {
    use crate::{
        core::catalog::{Intent, Removal},
        provider::Scope,
    };
    pinned(&Intent::Remove(Removal::Deleted), "0500");
    pinned(&Intent::Remove(Removal::Vanished { since_ms: 7 }), "050107");
    pinned(&Intent::Remove(Removal::Denied { since_ms: 7 }), "050207");
    pinned(&Intent::Remove(Removal::Revoked), "0503");
    pinned(&Intent::Restore, "06");
    let call = super::calls::LastConfirmed { key: Key::new("k").unwrap(), scope: Scope::all() };
    pinned(&StreamHeader::Call(call.into()), "0133016b0100");
    pinned(&Reply::AgeMs(Some(7)), "250107");
}
