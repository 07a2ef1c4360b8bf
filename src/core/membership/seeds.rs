//! Tracks which seeds are reachable, and what a node needs before it has joined (pure).
//!
//! A node that reaches none of its seeds cannot tell whether the cluster is down or its own key,
//! address or certificate is wrong. It serves what it has, and reports what it tried.

use std::time::Duration;

use serde::Serialize;

use super::obstacle::{Explained, Obstacle};

/// Seeds that are named in a message. `status` lists all.
const NAMED_MAX: usize = 4;
/// Longer than the 30 s for which Kubernetes' name servers cache an answer.
pub(super) const SOLITUDE_MIN: Duration = Duration::from_secs(35);
/// Without that setting, a Service lists only ready pods, and no pod becomes ready without it.
const POD_ADVICE: &str = " (in Kubernetes, the headless Service needs publishNotReadyAddresses: true)";

/// A configured seed, and the result of the last try.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SeedStatus {
    /// `host:port`, as it was configured.
    pub address: String,
    /// Whether it responded and accepted this node.
    pub answers: bool,
    /// The error, unless it is reachable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The cause of that error.
    #[serde(skip)]
    pub cause: Option<Obstacle>,
}

impl SeedStatus {
    /// The reason for a seed that leads back to this node.
    pub(crate) const SELF_REASON: &str = "it is this node itself";

    /// Returns whether the seed is this node, which is normal if all nodes share one list.
    pub(crate) fn is_self(&self) -> bool {
        self.cause == Some(Obstacle::OwnAddress)
    }

    /// Returns a seed that was not tried yet.
    pub(crate) fn untried(address: &str) -> Self {
        if address.parse::<std::net::SocketAddr>().is_ok() {
            Self::failed(address, (Obstacle::Other, "not tried yet".to_owned()))
        } else {
            Self::failed(address, (Obstacle::Dns, "not tried yet: waiting for DNS".to_owned()))
        }
    }

    /// Returns a seed whose name cannot be resolved.
    pub(crate) fn unresolved(address: &str, error: &str) -> Self {
        Self::failed(address, (Obstacle::Dns, format!("cannot be resolved: {error}")))
    }

    /// Returns a seed after all of its addresses were tried: one that answers is enough.
    pub(crate) fn tried(address: &str, outcomes: &[Result<(), Explained>]) -> Self {
        // A name for all nodes includes this one, which says nothing about the others.
        let rank = |outcome: &&Result<(), Explained>| {
            outcome.as_ref().err().map(|(cause, _)| (*cause == Obstacle::OwnAddress, *cause))
        };
        match outcomes.iter().min_by_key(rank) {
            Some(Ok(())) => Self { address: address.to_owned(), answers: true, reason: None, cause: None },
            Some(Err(failure)) => Self::failed(address, failure.clone()),
            None => Self::unresolved(address, "the name has no address"),
        }
    }

    fn failed(address: &str, (cause, reason): Explained) -> Self {
        Self { address: address.to_owned(), answers: false, reason: Some(reason), cause: Some(cause) }
    }
}

/// Since when every address of every seed has been this node's own.
#[derive(Debug, Default)]
pub(crate) struct Solitude(Option<Duration>);

impl Solitude {
    /// Takes in a try of all seeds. Returns whether no cached answer can hide another node any more.
    pub(crate) fn observe(&mut self, now: Duration, seeds: &[SeedStatus]) -> bool {
        self.0 = seeds.iter().all(SeedStatus::is_self).then(|| self.0.unwrap_or(now));
        self.0.is_some_and(|since| now >= since + SOLITUDE_MIN)
    }
}

/// What decides whether a node is part of its cluster.
#[derive(Debug, Default)]
pub(crate) struct Joining<'a> {
    /// Its configured seeds.
    pub(crate) seeds: &'a [SeedStatus],
    /// The number of live members that it sees, itself included.
    pub(crate) alive: usize,
    /// The number of live members that it waits for.
    pub(crate) expected: usize,
    /// Why others reject its certificate, if they do.
    pub(crate) rejection: Option<String>,
    pub(crate) is_disposable: bool,
    /// Whether it is disposable, and its [`Solitude`] has lasted.
    pub(crate) is_sole_replica: bool,
}

impl Joining<'_> {
    /// Describes what the node still needs. The list is empty once it has joined.
    pub(crate) fn lacking(&self) -> Vec<Explained> {
        let Self { seeds, alive, expected, .. } = *self;
        let mut lacking = Vec::new();
        if let Some(rejection) = &self.rejection {
            lacking.push((
                Obstacle::Certificate,
                format!("a certificate that other nodes accept; they reject this node's: {rejection}"),
            ));
        }
        if !seeds.is_empty() && alive <= 1 && !self.is_sole_replica {
            let cause = seeds.iter().filter_map(|seed| seed.cause).min().unwrap_or(Obstacle::Other);
            let advice = match cause {
                Obstacle::Dns if self.is_disposable => POD_ADVICE.to_owned(),
                Obstacle::OwnAddress if self.is_disposable => {
                    format!(" (it starts alone if that lasts for {SOLITUDE_MIN:?})")
                }
                _ => String::new(),
            };
            lacking.push(match seeds.iter().any(|seed| seed.answers) {
                true => (Obstacle::Other, "gossip from the reachable seeds".to_owned()),
                false => (cause, format!("a reachable seed; {}{advice}", unanswered(seeds))),
            });
        }
        if alive < expected {
            lacking.push((
                Obstacle::ExpectedMembers,
                format!("more members: {alive} of {expected} expected members are alive"),
            ));
        }
        lacking
    }
}

fn unanswered(seeds: &[SeedStatus]) -> String {
    let word = |seed: &SeedStatus| format!("{}: {}", seed.address, seed.reason.as_deref().unwrap_or("reachable"));
    abridged(seeds.iter().map(word).collect(), "; ")
}

/// Joins the first few of `words`, and counts the others.
pub(super) fn abridged(mut words: Vec<String>, separator: &str) -> String {
    let more = words.len().saturating_sub(NAMED_MAX);
    words.truncate(NAMED_MAX);
    if more > 0 {
        words.push(format!("and {more} more"));
    }
    words.join(separator)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lacking(seeds: &[SeedStatus], alive: usize, expected: usize) -> String {
        Joining { seeds, alive, expected, ..Joining::default() }
            .lacking()
            .into_iter()
            .map(|(_, text)| text + "\n")
            .collect()
    }

    fn because(reason: &str) -> Result<(), Explained> {
        Err((Obstacle::Other, reason.to_owned()))
    }

    #[test]
    fn solitude_needs_only_own_addresses_without_a_break() {
        let own = SeedStatus::tried("a:1", &[Err((Obstacle::OwnAddress, String::new()))]);
        let unresolved = SeedStatus::unresolved("b:1", "no such name");
        let mut solitude = Solitude::default();
        let tries = [(0, &own), (30, &unresolved), (40, &own), (70, &own), (75, &own), (76, &unresolved)];
        let results =
            tries.map(|(second, other)| solitude.observe(Duration::from_secs(second), &[own.clone(), other.clone()]));
        assert_eq!(results, [false, false, false, false, true, false]);

        let sole = |expected| Joining {
            seeds: std::slice::from_ref(&own),
            alive: 1,
            expected,
            is_sole_replica: true,
            ..Joining::default()
        };
        assert_eq!([1, 2].map(|expected| sole(expected).lacking().len()), [0, 1]);
        let lacking = Joining { seeds: &[unresolved], is_disposable: true, ..Joining::default() }.lacking();
        assert!(lacking[0].1.contains("publishNotReadyAddresses"));
    }

    #[test]
    fn one_address_that_answers_is_enough_and_itself_does_not_count() {
        let reason = |outcomes: &[_]| SeedStatus::tried("a:1", outcomes).reason;
        assert_eq!(reason(&[because("no answer"), Ok(())]), None);
        assert_eq!(reason(&[because("no answer"), because("refused")]).unwrap(), "no answer");
        assert_eq!(reason(&[because("no answer"), Err((Obstacle::OwnAddress, "itself".into()))]).unwrap(), "no answer");
        assert!(reason(&[]).unwrap().contains("cannot be resolved"));
        assert!(SeedStatus::tried("a:1", &[Ok(())]).answers && !SeedStatus::untried("a:1").answers);
    }

    #[test]
    fn a_node_lacks_something_exactly_until_it_has_joined() {
        for named in 0..3 {
            let seeds: Vec<SeedStatus> = (0..named).map(|port| SeedStatus::untried(&format!("a:{port}"))).collect();
            for (alive, expected) in (0..4).flat_map(|alive| (0..4).map(move |expected| (alive, expected))) {
                let joining = Joining { seeds: &seeds, alive, expected, ..Joining::default() };
                let is_done = (named == 0 || alive > 1) && alive >= expected;
                assert_eq!(joining.lacking().is_empty(), is_done, "{named} {alive} {expected}");
                let rejected = Joining { rejection: Some("it has expired".to_owned()), ..joining };
                assert!(rejected.lacking()[0].1.contains("it has expired"), "{named} {alive} {expected}");
            }
        }
    }

    #[test]
    fn what_is_lacking_has_the_reasons_and_a_bounded_length() {
        let seeds: Vec<SeedStatus> =
            (0..9).map(|port| SeedStatus::tried(&format!("a:{port}"), &[because("no answer")])).collect();
        let said = lacking(&seeds, 1, 3);
        assert!(said.contains("a:0: no answer") && said.contains("and 5 more"), "{said}");
        assert!(said.contains("1 of 3 expected members"), "{said}");
        let found = lacking(&[SeedStatus::tried("a:1", &[Ok(())])], 1, 0);
        assert!(!found.contains("a:1"), "a seed that answers is not listed: {found}");
    }
}
