//! Decides whether a holder's response goes to the client, or another holder is tried first.

use http::{HeaderMap, HeaderValue, header};

use crate::{
    key::NodeName,
    provider::{AtLeast, DataVersion, SECOND_OPINION, version_in},
};

/// How often one request may ask the origin for something that the holders lack. It asks again if the holder that fetched it
/// disappears before it responds.
const FETCHES_MAX: u8 = 4;

/// What a request requires of a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Requirement {
    /// Nothing, because the request cannot be repeated.
    None,
    /// It should not be older than what this node has served before.
    Monotonic,
    /// It continues an interrupted response with this `ETag`.
    SameBytes(Option<HeaderValue>),
    /// It must have the data that `node` has validated.
    Validated { node: NodeName, version: DataVersion },
    /// It must be the origin's listing, which only this node has.
    Listed(NodeName),
}

/// What a response is worth.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It goes to the client.
    Final,
    /// The holder lacks something that was requested, and may have named it.
    Missing(Option<AtLeast>),
    /// It is complete, but a newer version is known.
    Stale,
    /// It has other bytes than the response that it should continue.
    Mismatch,
    /// It may be older than the maximum age, so it is not even a fallback.
    Unvalidated,
}

/// Judges the responses to one request, and keeps the best imperfect one as a fallback.
#[derive(Debug)]
pub(crate) struct Selection<R> {
    pub(crate) requirement: Requirement,
    fallback: Option<Fallback<R>>,
    is_settled: bool,
    fetches: u8,
}

#[derive(Debug)]
struct Fallback<R> {
    response: R,
    verdict: Verdict,
    /// Unknown for an incomplete response.
    version: DataVersion,
}

impl<R> Selection<R> {
    pub(crate) fn new(requirement: Requirement) -> Self {
        Self { requirement, fallback: None, is_settled: false, fetches: 0 }
    }

    /// Judges a response of `from`. `served_newer` tells whether this node has served something newer than a version.
    pub(crate) fn classify(
        &self,
        from: &NodeName,
        headers: &HeaderMap,
        served_newer: impl FnOnce(DataVersion) -> bool,
    ) -> Verdict {
        if headers.contains_key(SECOND_OPINION) && !matches!(self.requirement, Requirement::Listed(_)) {
            return Verdict::Missing(AtLeast::lacking(headers));
        }
        let got = version_in(headers).unwrap_or_default();
        let (is_met, otherwise) = match &self.requirement {
            Requirement::None => return Verdict::Final,
            Requirement::Monotonic => {
                let has_newer = self.fallback.as_ref().is_some_and(|fallback| got.is_older_than(fallback.version));
                (!has_newer && !served_newer(got), Verdict::Stale)
            }
            Requirement::Listed(node) => (from == node && !headers.contains_key(SECOND_OPINION), Verdict::Unvalidated),
            Requirement::SameBytes(etag) => (headers.get(header::ETAG) == etag.as_ref(), Verdict::Mismatch),
            // A later version at another holder proves nothing: the origin may have gone back, or a clock may be wrong.
            Requirement::Validated { node, version } => {
                (got.is_same_data(*version) || from == node && !got.is_older_than(*version), Verdict::Unvalidated)
            }
        };
        if is_met { Verdict::Final } else { otherwise }
    }

    /// Keeps `response` as the fallback if it is the first, or complete and newer than a complete fallback.
    pub(crate) fn offer(&mut self, verdict: Verdict, version: Option<DataVersion>, response: R) {
        let version = version.filter(|_| !matches!(verdict, Verdict::Missing(_))).unwrap_or_default();
        if self.fallback.as_ref().is_none_or(|fallback| fallback.version.is_older_than(version)) {
            self.fallback = Some(Fallback { response, verdict, version });
        }
    }

    /// Stops trying holders if there is a fallback and no better response can come. Returns whether it did.
    pub(crate) fn settle_if(&mut self, is_hopeless: impl FnOnce() -> bool) -> bool {
        self.is_settled = self.has_fallback() && is_hopeless();
        self.is_settled
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.is_settled
    }

    pub(crate) fn has_fallback(&self) -> bool {
        self.fallback.is_some()
    }

    pub(crate) fn fallback(&self) -> Option<&R> {
        self.fallback.as_ref().map(|fallback| &fallback.response)
    }

    /// Returns what the fallback lacks, if the origin can be asked for it.
    pub(crate) fn missing(&self) -> Option<&AtLeast> {
        match &self.fallback.as_ref()?.verdict {
            Verdict::Missing(wanted) => wanted.as_ref(),
            _ => None,
        }
    }

    /// Returns whether the fallback is incomplete without saying what it lacks.
    pub(crate) fn lacks_unnamed(&self) -> bool {
        self.fallback.as_ref().is_some_and(|fallback| fallback.verdict == Verdict::Missing(None))
    }

    /// Counts a fetch of what is missing, after which holders are tried again. Returns whether it is allowed.
    pub(crate) fn start_fetch(&mut self) -> bool {
        self.is_settled = false;
        self.fetches += 1;
        self.fetches <= FETCHES_MAX
    }

    pub(crate) fn take_fallback(&mut self) -> Option<R> {
        self.fallback.take().map(|fallback| fallback.response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provider::VERSION;

    const OLD: &str = "1.0-00000001";
    const CURRENT: &str = "2.0-00000002";
    const NEW: &str = "3.0-00000003";

    fn verdict<R>(selection: &Selection<R>, from: &str, version: &'static str) -> Verdict {
        let headers = HeaderMap::from_iter([(VERSION, HeaderValue::from_static(version))]);
        selection.classify(&NodeName::new(from).unwrap(), &headers, |_| false)
    }

    #[test]
    fn only_the_validator_may_respond_with_newer_data_than_it_validated() {
        let node = NodeName::new("validator").unwrap();
        let version = CURRENT.parse().unwrap();
        let selection = Selection::<()>::new(Requirement::Validated { node, version });
        let accepted =
            |from| [OLD, CURRENT, NEW, "none"].map(|version| verdict(&selection, from, version) == Verdict::Final);
        assert_eq!(accepted("validator"), [false, true, true, true]);
        assert_eq!(accepted("other"), [false, true, false, false]);
    }

    #[test]
    fn the_newest_complete_response_is_the_fallback() {
        let mut selection = Selection::new(Requirement::Monotonic);
        assert!(!selection.settle_if(|| true));
        for (verdict, version) in [(Verdict::Stale, OLD), (Verdict::Stale, CURRENT), (Verdict::Missing(None), NEW)] {
            selection.offer(verdict, version.parse().ok(), version);
        }
        assert_eq!([OLD, NEW].map(|version| verdict(&selection, "a", version)), [Verdict::Stale, Verdict::Final]);
        assert!(selection.settle_if(|| true));
        assert_eq!(selection.take_fallback(), Some(CURRENT));
    }
}
