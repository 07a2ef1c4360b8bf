//! Compares patterns, in which `*` is any run of characters and `?` any single one. Case is ignored. Pure.

use std::collections::BTreeSet;

/// Splits `PACKAGE@VERSION` or `IMAGE:TAG`.
pub(crate) fn split_version(pattern: &str) -> Option<(&str, &str)> {
    let last = pattern.rfind('/').map_or(0, |slash| slash + 1);
    let at = last + pattern[last..].find('@').or_else(|| pattern[last..].find(':')).filter(|at| *at > 0)?;
    Some((&pattern[..at], &pattern[at + 1..]))
}

/// Returns the patterns for what follows `prefix` in the names that match `pattern`. For `*/demo` and `npm/`, those are `*/demo` and `demo`.
pub(crate) fn after_prefix<'p>(pattern: &'p str, prefix: &str) -> Vec<&'p str> {
    let mut rests = BTreeSet::from([pattern]);
    for letter in prefix.chars() {
        let mut next = BTreeSet::new();
        for rest in rests {
            if rest.starts_with('*') {
                next.insert(rest);
            }
            let mut after = rest.trim_start_matches('*').chars();
            if after.next().is_some_and(|expected| expected == '?' || is_same(expected, letter)) {
                next.insert(after.as_str());
            }
        }
        rests = next;
    }
    rests.into_iter().filter(|rest| !rest.is_empty()).collect()
}

/// Returns whether some name matches both patterns.
pub(crate) fn overlap(one: &str, other: &str) -> bool {
    let mut visited = BTreeSet::new();
    let mut open = vec![(one, other)];
    while let Some((one, other)) = open.pop() {
        if !visited.insert((one.len(), other.len())) {
            continue;
        }
        let mut one_rest = one.chars();
        let mut other_rest = other.chars();
        match (one_rest.next(), other_rest.next()) {
            (None, None) => return true,
            // A star ends, or takes what the other pattern has next.
            (Some('*'), _) | (_, Some('*')) => open.extend([(one_rest.as_str(), other), (one, other_rest.as_str())]),
            (Some(left), Some(right)) if left == '?' || right == '?' || is_same(left, right) => {
                open.push((one_rest.as_str(), other_rest.as_str()));
            }
            _ => {}
        }
    }
    false
}

fn is_same(one: char, other: char) -> bool {
    one.to_lowercase().eq(other.to_lowercase())
}

#[cfg(test)]
mod tests {
    use wildmatch::WildMatch;

    use super::*;

    fn matches(pattern: &str, name: &str) -> bool {
        WildMatch::new_case_insensitive(pattern).matches(name)
    }

    proptest::proptest! {
        #[test]
        fn the_rest_of_a_pattern_matches_the_rest_of_a_name(pattern in "[aA/*?]{1,5}", prefix in "[ab/]{0,3}", rest in "[ab/]{1,3}") {
            let is_matched = after_prefix(&pattern, &prefix).iter().any(|after| matches(after, &rest));
            assert_eq!(is_matched, matches(&pattern, &format!("{prefix}{rest}")));
        }

        #[test]
        fn patterns_overlap_if_a_name_matches_both(one in "[aB*?]{1,3}", other in "[Ab*?]{1,3}") {
            let name = |length: u32, bits: u32| String::from_iter((0..length).map(|at| if bits >> at & 1 == 0 { 'a' } else { 'b' }));
            let mut names = (0..=4).flat_map(|length| (0..1 << length).map(move |bits| name(length, bits)));
            assert_eq!(overlap(&one, &other), names.any(|name| matches(&one, &name) && matches(&other, &name)));
        }
    }
}
