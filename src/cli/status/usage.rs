//! The table of the last hour in `status`.

use std::time::Duration;

use datad_gossip::internal::api::{Latency, OriginState, SourceUsage, Usage};

use crate::cli::table::{Table, bytes_text, hit_ratio};

pub(super) fn text(usage: &Usage) -> String {
    let mut table = Table::new(&["last hour", "requests", "hit ratio", "errors", "served", "fetched", "origin"]);
    for SourceUsage { name, total, origin_problems, .. } in &usage.sources {
        let problems: Vec<String> = origin_problems.iter().map(problem_text).collect();
        table.row([
            name.clone(),
            total.requests.to_string(),
            hit_ratio(total.hits, total.misses),
            total.errors.to_string(),
            bytes_text(total.served_bytes),
            bytes_text(total.fetched_bytes),
            if problems.is_empty() { "no problems".to_owned() } else { problems.join(", ") },
        ]);
    }
    let missing: Vec<String> = usage.missing.iter().map(|one| format!("{} ({})", one.node, one.reason)).collect();
    let mut lines = vec![table.text()];
    lines.extend(usage.sources.iter().filter_map(latency_text));
    let retention = usage.retention_seconds.map(|seconds| humantime::format_duration(Duration::from_secs(seconds)));
    lines.extend(retention.map(|time| format!("unused data stays for about {time}")));
    lines.extend((!missing.is_empty()).then(|| format!("not included: {}", missing.join(", "))));
    lines.join("\n")
}

fn latency_text(source: &SourceUsage) -> Option<String> {
    let text = |(kind, latency): (&str, Option<Latency>)| {
        let [median, tail] = [latency?.p50_us, latency?.p99_us].map(Duration::from_micros);
        Some(format!("{kind} {median:.0?} (p99 {tail:.0?})"))
    };
    let parts: Vec<_> =
        [("hits", source.hit_latency), ("misses", source.miss_latency)].into_iter().filter_map(text).collect();
    (!parts.is_empty()).then(|| format!("latency of {}: {}", source.name, parts.join(", ")))
}

fn problem_text(problem: &OriginState) -> String {
    format!("{} {}", problem.origin, problem.kind.replace('_', " ")).trim_start().to_owned()
}
