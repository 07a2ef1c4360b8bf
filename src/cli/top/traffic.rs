//! The cluster's traffic between two reports of its usage. Pure.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::internal::api::{Usage, UsageCounts};

use crate::cli::table::bytes_text;

/// Returns `None` if the reports cover different members, because their counts cannot be compared.
pub(super) fn text(before: &Usage, after: &Usage, elapsed: Duration) -> Option<String> {
    let missing = |usage: &Usage| Vec::from_iter(usage.missing.iter().map(|member| member.node.clone()));
    if missing(before) != missing(after) {
        return None;
    }
    let known = BTreeMap::from_iter(minutes(before));
    // The totals would not do, because they lose their oldest minute.
    let rate = |count: fn(&UsageCounts) -> u64| {
        let added = minutes(after)
            .map(|(minute, counts)| count(counts).saturating_sub(known.get(&minute).copied().map_or(0, count)));
        added.sum::<u64>() as f64 / elapsed.as_secs_f64()
    };
    let answered = rate(|counts| counts.hits + counts.misses);
    let percent = (rate(|counts| counts.hits) / answered * 100.0).floor();
    Some(format!(
        "requests {:.1}/s, hit ratio {}, errors {:.1}/s, served {}/s",
        rate(|counts| counts.requests),
        if answered > 0.0 { format!("{percent} %") } else { "-".to_owned() },
        rate(|counts| counts.errors),
        bytes_text(rate(|counts| counts.served_bytes) as u64),
    ))
}

fn minutes(usage: &Usage) -> impl Iterator<Item = ((&str, u64), &UsageCounts)> {
    usage.sources.iter().flat_map(|source| {
        source.minutes.iter().map(|minute| ((source.name.as_str(), minute.start_ms), &minute.counts))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn usage(minutes: &[(u64, u64)]) -> Usage {
        let counts = |n: u64| {
            json!({
                "requests": 5 * n, "hits": 3 * n, "misses": n, "errors": n,
                "served_bytes": n << 20, "fetched_bytes": 0,
            })
        };
        let minutes =
            Vec::from_iter(minutes.iter().map(|&(start, n)| json!({ "start_ms": start, "counts": counts(n) })));
        let source = json!({ "name": "git", "total": counts(0), "minutes": minutes, "origin_problems": [] });
        serde_json::from_value(json!({ "start_ms": 0, "sources": [source], "missing": [] })).unwrap()
    }

    #[test]
    fn rates_stay_right_when_a_minute_leaves_the_hour() {
        let before = usage(&[(0, 1_000), (60_000, 7)]);
        let after = usage(&[(60_000, 8), (120_000, 3)]);
        let elapsed = Duration::from_secs(2);
        let expected = "requests 10.0/s, hit ratio 75 %, errors 2.0/s, served 2.0 MiB/s";
        assert_eq!(text(&before, &after, elapsed).unwrap(), expected);
        assert!(text(&after, &after, elapsed).unwrap().starts_with("requests 0.0/s, hit ratio -,"));
    }
}
