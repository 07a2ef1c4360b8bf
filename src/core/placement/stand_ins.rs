//! Replaces owners that cannot store a key with the next nodes on the ring (pure).

use smallvec::SmallVec;

/// How many further nodes are tried when a node fails for a reason of its own.
pub(crate) const FAILOVERS_MAX: usize = 2;

/// Returns `owners` with the unfit ones replaced by fit nodes among the first of `next`. An owner without a replacement
/// stays, so the number of owners never changes.
pub(crate) fn with_stand_ins<T>(
    mut owners: SmallVec<T, 4>,
    next: impl Iterator<Item = T>,
    is_unfit: impl Fn(&T) -> bool,
) -> SmallVec<T, 4> {
    let mut stand_ins = next.take(FAILOVERS_MAX).filter(|node| !is_unfit(node));
    while let Some(unfit) = owners.iter().position(&is_unfit)
        && let Some(stand_in) = stand_ins.next()
    {
        owners.remove(unfit);
        owners.push(stand_in);
    }
    owners
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_two_further_nodes_stand_in() {
        let owners = |unfit: &[u8]| with_stand_ins((1..=2).collect(), 3..9, |node| unfit.contains(node)).into_vec();
        assert_eq!(owners(&[3]), [1, 2]);
        assert_eq!(owners(&[1]), [2, 3]);
        assert_eq!(owners(&[2, 3]), [1, 4]);
        assert_eq!(owners(&[1, 2]), [3, 4]);
        assert_eq!(owners(&[1, 3, 4]), [1, 2]);
    }
}
