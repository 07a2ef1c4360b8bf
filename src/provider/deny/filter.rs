//! A Bloom filter that spares most names the search among the deny rules.
//!
//! Its hash is FNV-1a, which yields the hashes of all prefixes of a name in one pass. A removed rule keeps its bits, which only costs a
//! search.

/// What may follow the name of a package in a rule.
pub(super) const SEPARATORS: &[u8] = b"/@:";
/// 128 KiB. With 10,000 rules, about one name in a hundred passes by mistake.
const WORDS: usize = 1 << 14;

#[derive(Debug, Clone, Default)]
pub(super) struct PrefixFilter(Vec<u64>);

impl PrefixFilter {
    /// Adds the literal start of a rule. The hash of a whole name is inverted, to tell it from one that a wildcard follows.
    pub(super) fn insert(&mut self, prefix: &[u8], has_wildcard: bool) {
        self.0.resize(WORDS, 0);
        for (length, hash) in hashes(prefix).enumerate() {
            let (word, bits) = match prefix.get(length) {
                None if has_wildcard => place(hash),
                Some(next) if !SEPARATORS.contains(next) => continue,
                _ => place(!hash),
            };
            self.0[word] |= bits;
        }
    }

    pub(super) fn may_concern(&self, name: &[u8]) -> bool {
        let has = |(word, bits): (usize, u64)| self.0.get(word).is_some_and(|word| word & bits == bits);
        hashes(name).enumerate().any(|(length, hash)| has(place(hash)) || length == name.len() && has(place(!hash)))
    }
}

/// Hashes each prefix of `text`, from the empty one.
fn hashes(text: &[u8]) -> impl Iterator<Item = u64> {
    let mut bytes = text.iter();
    std::iter::successors(Some(0xcbf2_9ce4_8422_2325), move |hash: &u64| {
        Some((hash ^ u64::from(*bytes.next()?)).wrapping_mul(0x100_0000_01b3))
    })
}

/// Chooses three bits in one word.
fn place(hash: u64) -> (usize, u64) {
    let mixed = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    (mixed as usize % WORDS, [14, 20, 26].iter().fold(0, |bits, shift| bits | (1 << ((mixed >> shift) % 64))))
}
