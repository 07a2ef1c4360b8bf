//! The costs of a run for people: a table, and curves of what happened when.

use std::io::Write;

use bytesize::ByteSize;
use datad_sim::run::report::{Moment, Report};
use tabwriter::TabWriter;

/// The most columns of a curve.
const COLUMNS: usize = 60;
const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// The report as text.
pub(crate) fn text(report: &Report) -> String {
    let longest = report
        .shortages
        .iter()
        .map(|shortage| shortage.restored_after_s.unwrap_or(f64::INFINITY))
        .max_by(f64::total_cmp);
    let milliseconds = |time: Option<u32>| time.map_or_else(|| "-".to_owned(), |time| format!("{time} ms"));
    let rows = [
        (
            "keys",
            format!(
                "{} with {} on {} nodes, {} replicas",
                report.keys,
                bytes(report.bytes),
                report.nodes,
                report.replicas
            ),
        ),
        ("fetched from the upstream", format!("{} in {} requests", bytes(report.fetched_bytes), report.moved.fetches)),
        ("copied between nodes", format!("{} in {} copies", bytes(report.copied_bytes), report.moved.copies)),
        ("longest time without all replicas", longest.map_or_else(|| "none".to_owned(), |time| format!("{time:.1} s"))),
        (
            "requests",
            format!(
                "{}, {:.2} % failed, {:.2} % waited over a second",
                report.requests.asked,
                report.failed_share * 100.0,
                report.waited_share * 100.0
            ),
        ),
        (
            "response time",
            format!("{} (median), {} (p99)", milliseconds(report.median_ms), milliseconds(report.p99_ms)),
        ),
    ];
    let mut lines: Vec<String> = rows.map(|(name, value)| format!("{name}\t{value}")).into();
    let moments = |value: fn(&Moment) -> u64| report.curve.iter().map(value).collect::<Vec<_>>();
    // Counts that only grow, by how much each second.
    let seconds = |value: fn(&Moment) -> u64| {
        report.curve.windows(2).map(|pair| value(&pair[1]).saturating_sub(value(&pair[0]))).collect::<Vec<_>>()
    };
    let mut add = |name: &str, values: &[u64], unit: fn(u64) -> String| {
        let most = unit(values.iter().max().copied().unwrap_or_default());
        lines.push(format!("{name}\t|{}| peak {most}", curve(values)));
    };
    add("keys that lack replicas", &moments(|moment| moment.keys_short as u64), |most| most.to_string());
    add("keys without any replica", &moments(|moment| moment.keys_without_any as u64), |most| most.to_string());
    add("copied per second", &seconds(|moment| moment.copied_bytes), bytes);
    add("fetched per second", &seconds(|moment| moment.fetched_bytes), bytes);
    add("failed requests", &seconds(|moment| moment.failed), |most| most.to_string());
    let mut aligned = TabWriter::new(Vec::new()).padding(2);
    aligned
        .write_all(lines.join("\n").as_bytes())
        .and_then(|()| aligned.flush())
        .expect("writing to memory does not fail");
    String::from_utf8_lossy(&aligned.into_inner().expect("it was flushed")).into_owned()
}

fn bytes(count: u64) -> String {
    ByteSize::b(count).display().si().to_string()
}

/// The values in time as bars, the largest one full.
fn curve(values: &[u64]) -> String {
    let most = values.iter().max().copied().unwrap_or_default().max(1);
    let bar = |part: &[u64]| {
        let value = part.iter().max().copied().unwrap_or_default();
        BARS[(value * (BARS.len() as u64 - 1)).div_ceil(most) as usize]
    };
    values.chunks(values.len().div_ceil(COLUMNS).max(1)).map(bar).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_curve_is_as_high_as_its_largest_value_and_shows_small_ones() {
        assert_eq!(curve(&[0, 1, 50, 100]), " ▁▄█");
        assert_eq!(curve(&[0, 0]), "  ");
        assert_eq!(curve(&[1; 600]).chars().count(), COLUMNS);
        assert_eq!(curve(&[]), "");
    }
}
