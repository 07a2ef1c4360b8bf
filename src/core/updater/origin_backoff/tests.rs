//! What each kind of error suspends, and for how long.

use super::*;
use crate::provider::UpdateReason::{Repair, Request};

const NOW: Duration = Duration::from_secs(100);
const SECOND: Duration = Duration::from_secs(1);

fn key(number: usize) -> Key {
    Key::new(format!("k{number}")).unwrap()
}

fn limit(backoff: &mut OriginBackoff, number: usize, after: Duration) {
    backoff.record_response(NOW, "host", &key(number), Some(&UpdateError::Later { reason: "429".into(), after }));
}

#[test]
fn the_backoff_doubles_up_to_a_cap_and_is_shorter_for_clients() {
    let mut backoff = OriginBackoff::default();
    let all: Vec<_> =
        (0..99).map(|_| backoff.record_failure(NOW, &key(0), Source::Origin, Ensured::Pending, 0.0)).collect();
    assert_eq!((all[1], all[98]), (all[0] * 2, BACKOFF_MAX / 2));
    let cached =
        |at| [Request, Repair].map(|reason| backoff.cached_reply(at, &key(0), Source::Origin, reason).is_some());
    assert_eq!(
        [NOW, NOW + REQUEST_BACKOFF_MAX, NOW + all[98]].map(cached),
        [[true, true], [false, true], [false, false]]
    );
}

#[test]
fn failed_copies_neither_start_nor_end_the_backoff_of_the_origin() {
    let mut backoff = OriginBackoff::default();
    backoff.record_failure(NOW, &key(0), Source::Peers, Ensured::Pending, 0.0);
    assert!(backoff.cached_reply(NOW, &key(0), Source::Peers, Repair).is_some());
    assert!(backoff.cached_reply(NOW, &key(0), Source::Origin, Request).is_none());
    backoff.record_refusal(NOW, &key(0), Ensured::NotFound, SECOND);
    backoff.record_failure(NOW, &key(0), Source::Peers, Ensured::Pending, 0.0);
    assert_eq!(backoff.cached_reply(NOW, &key(0), Source::Origin, Request), Some(&Ensured::NotFound));
    assert!(!backoff.may_head(NOW, "host", &key(0)) && backoff.may_head(NOW + SECOND, "host", &key(0)));
}

#[test]
fn the_last_failure_outlives_its_backoff_until_a_reset() {
    let mut backoff = OriginBackoff::default();
    backoff.record_failure(NOW, &key(0), Source::Origin, Ensured::Pending, 0.0);
    backoff.record_refusal(NOW + SECOND, &key(0), Ensured::NotFound, SECOND);
    backoff.suspend(NOW, &key(0), Query::Repair, SECOND);
    let last = backoff.last_failure(2 * NOW, &key(0)).unwrap();
    assert_eq!((&last.reply, last.since), (&Ensured::NotFound, NOW));
    backoff.reset(&key(0));
    assert!(backoff.last_failure(NOW, &key(0)).is_none());
    assert_eq!(backoff.blocked_until(NOW, &key(0), Query::Repair), None);
}

#[test]
fn a_rate_limit_stops_every_kind_of_request_and_only_the_origin_lifts_it() {
    let mut backoff = OriginBackoff::default();
    limit(&mut backoff, 0, Duration::MAX);
    backoff.reset(&key(0));
    assert_eq!(backoff.blocked_until(NOW, &key(0), Query::Repair), Some(NOW + RETRY_AFTER_MAX));
    assert!(!backoff.may_head(NOW, "host", &key(0)) && !backoff.may_probe(NOW, "host", &key(1)));
    assert_eq!(backoff.rate_limit(NOW + RETRY_AFTER_MAX, "host", &key(0)), None);
    backoff.record_response(NOW, "host", &key(0), None);
    assert_eq!(backoff.rate_limit(NOW, "host", &key(0)), None);
}

#[test]
fn rate_limits_for_three_keys_in_a_row_cover_the_origin_for_a_minute() {
    let mut backoff = OriginBackoff::default();
    limit(&mut backoff, 5, 600 * SECOND);
    backoff.record_response(NOW, "host", &key(6), None);
    for number in [0, 0, 0, 1, 2] {
        assert_eq!(backoff.rate_limit(NOW, "host", &key(9)), None);
        limit(&mut backoff, number, 600 * SECOND);
    }
    let until = |origin, number| backoff.rate_limit(NOW, origin, &key(number)).map(|limit| limit.until - NOW);
    assert_eq!([until("host", 0), until("host", 9), until("other", 9)], [Some(600 * SECOND), Some(BACKOFF_MAX), None]);
}

#[test]
fn probes_skip_unconfirmed_keys_and_failing_origins() {
    let mut backoff = OriginBackoff::default();
    let failed = || Err(UpdateError::Failed("500".into()));
    for (number, result) in
        [Ok(None), failed(), failed(), Ok(Some(false)), failed(), failed(), failed()].iter().enumerate()
    {
        assert!(backoff.may_probe(NOW, "host", &key(number)));
        backoff.record_probe(NOW, "host", &key(number), result);
        assert_eq!(backoff.blocked_until(NOW, &key(number), Query::Probe), Some(NOW + UNCONFIRMED_TTL));
    }
    assert!(!backoff.may_probe(NOW, "host", &key(9)));
    assert!(backoff.may_probe(NOW, "other", &key(9)) && backoff.may_probe(NOW + BACKOFF_MAX, "host", &key(9)));
}

#[test]
fn a_missing_part_does_not_affect_other_parts_or_keys() {
    let mut backoff = OriginBackoff::default();
    let part = |name: &str| Query::Part(name.into());
    backoff.suspend(NOW, &key(0), part("a"), SECOND);
    let cases = [(NOW, 0, "a"), (NOW, 0, "b"), (NOW, 1, "a"), (NOW + SECOND, 0, "a")];
    let suspended = cases.map(|(at, number, name)| backoff.suspended_until(at, &key(number), part(name)).is_some());
    assert_eq!(suspended, [true, false, false, false]);
}

#[test]
fn the_number_of_failures_is_bounded() {
    let mut backoff = OriginBackoff::default();
    for number in 0..KEYS_MAX + 9 {
        backoff.record_refusal(NOW, &key(number), Ensured::NotFound, SECOND);
    }
    assert_eq!(backoff.failed_keys().count(), KEYS_MAX);
}

#[test]
fn rechecks_of_one_key_are_a_second_apart_and_requests_in_between_share_the_next() {
    let mut backoff = OriginBackoff::default();
    let due = [0, 1, 900, 1_000, 1_500, 5_000]
        .map(|ms| (backoff.schedule_recheck(NOW + Duration::from_millis(ms), &key(0)) - NOW).as_millis());
    assert_eq!(due, [0, 1_000, 1_000, 2_000, 2_000, 5_000]);
    assert_eq!(backoff.schedule_recheck(NOW + 5 * SECOND, &key(1)), NOW + 5 * SECOND);
}
