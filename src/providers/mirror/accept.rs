//! Maps an `Accept` header to a fixed list of media types (RFC 9110, section 12.5.1). Pure.

/// Returns the offer that the client prefers, or `None` if it names none of them.
pub(super) fn best<'o>(accept: &str, offers: impl IntoIterator<Item = &'o str>) -> Option<&'o str> {
    let rated = offers.into_iter().map(|offer| (offer, quality(accept, offer))).filter(|(_, quality)| *quality > 0.0);
    rated.min_by(|one, other| other.1.total_cmp(&one.1)).map(|(offer, _)| offer)
}

/// Returns the weight that the header gives to exactly this type. Wildcards do not count, because they leave the choice to the
/// origin.
pub(super) fn quality(accept: &str, media_type: &str) -> f32 {
    stated_quality(accept, media_type).unwrap_or(0.0)
}

/// Returns whether the header allows the first of `ranges` that it names.
pub(super) fn allows(accept: &str, ranges: &[&str]) -> bool {
    ranges.iter().find_map(|range| stated_quality(accept, range)).is_some_and(|quality| quality > 0.0)
}

fn stated_quality(accept: &str, media_type: &str) -> Option<f32> {
    let weight = |range: &str| {
        let mut parts = range.split(';').map(str::trim);
        parts.next().filter(|name| name.eq_ignore_ascii_case(media_type))?;
        Some(parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0))
    };
    accept.split(',').find_map(weight)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_weight_wins_and_the_first_offer_breaks_ties() {
        for (accept, expected) in
            [("b/b, a/a", Some("a/a")), ("a/a; q=0.1, B/B", Some("b/b")), ("a/a;q=0", None), ("*/*", None)]
        {
            assert_eq!(best(accept, ["a/a", "b/b"]), expected, "{accept}");
        }
    }
}
