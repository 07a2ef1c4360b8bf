//! The tips that a mirror lacks, and which of them travel in one download. Pure.
//!
//! A download cannot be split once it runs. So an update fetches in steps, and a client that wants `main` joins only the step
//! with `main`, not the one with a large `gh-pages`.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    object::ObjectId,
    references::{Edits, References, Tip, is_cloned},
};

/// Up to this many tips get a download each. Each costs the origin a request.
const SINGLE_STEPS_MAX: usize = 4;

/// Objects to fetch, with the references that point at them at the origin. An object that is fetched by id has none.
#[derive(Debug, Clone, Default)]
pub(crate) struct NewTips(BTreeMap<ObjectId, NewTip>);

#[derive(Debug, Clone, Default)]
struct NewTip {
    names: BTreeSet<Vec<u8>>,
    /// The object of an annotated tag.
    peeled: Option<ObjectId>,
}

/// Which running downloads count as having the same tips.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Likeness {
    SameId,
    /// Also another tip of the same reference, which shares most of its objects.
    SameReference,
}

impl NewTips {
    /// Returns `wants`, with the names that `edits` give them.
    pub(crate) fn new(wants: &BTreeSet<ObjectId>, edits: &Edits) -> Self {
        let mut tips = BTreeMap::from_iter(wants.iter().map(|id| (*id, NewTip::default())));
        for (name, tip) in edits {
            if let Some(tip) = tip
                && let Some(new) = tips.get_mut(&tip.id)
            {
                new.names.insert(name.clone());
                new.peeled = tip.peeled;
            }
        }
        Self(tips)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, id: &ObjectId) -> bool {
        self.0.contains_key(id)
    }

    pub(crate) fn ids(&self) -> BTreeSet<ObjectId> {
        self.0.keys().copied().collect()
    }

    /// Returns whether one of the references of `id` points at it in `ours`.
    pub(crate) fn is_committed(&self, id: &ObjectId, ours: &References) -> bool {
        let mut names = self.0.get(id).into_iter().flat_map(|tip| &tip.names);
        names.any(|name| ours.get(name).is_some_and(|tip| tip.id == *id))
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (id, tip) in &other.0 {
            let merged = self.0.entry(*id).or_default();
            merged.names.extend(tip.names.iter().cloned());
            merged.peeled = merged.peeled.or(tip.peeled);
        }
    }

    /// Returns the annotated tags, each with its object.
    pub(crate) fn tags(&self) -> impl Iterator<Item = (ObjectId, ObjectId)> {
        self.0.iter().filter_map(|(id, tip)| Some((*id, tip.peeled?)))
    }

    /// Returns `ids` and the annotated tags on them. git sends such tags with a pack, so the mirror must never have one without
    /// the other.
    pub(crate) fn select(&self, ids: &BTreeSet<ObjectId>) -> Self {
        let tags = self.tags().filter(|(_, target)| ids.contains(target)).map(|(tag, _)| tag);
        let selected = ids.iter().copied().chain(tags);
        Self(selected.map(|id| (id, self.0.get(&id).cloned().unwrap_or_default())).collect())
    }

    /// Returns the references with their new tips.
    pub(crate) fn edits(&self) -> Edits {
        let mut edits = Edits::new();
        for (id, tip) in &self.0 {
            for name in &tip.names {
                edits.insert(name.clone(), Some(Tip { id: *id, peeled: tip.peeled }));
            }
        }
        edits
    }

    /// Returns the next download of an update: the default branch, then what a clone needs, then the rest.
    pub(crate) fn next_step(&self, head: Option<ObjectId>) -> Self {
        let mut leading = Vec::new();
        let mut others = Vec::new();
        for (id, tip) in &self.0 {
            if tip.peeled.is_some_and(|target| target != *id && self.contains(&target)) {
                continue;
            }
            if tip.names.iter().any(|name| is_cloned(name)) {
                leading.push(*id);
            } else {
                others.push(*id);
            }
        }
        let is_few = leading.len() + others.len() <= SINGLE_STEPS_MAX;
        let mut step = if leading.is_empty() { others } else { leading };
        if let Some(head) = head.filter(|head| self.contains(head)) {
            step = vec![head];
        } else if step.is_empty() {
            // The listing has tags that point at each other.
            return self.clone();
        } else if is_few {
            step.truncate(1);
        }
        self.select(&BTreeSet::from_iter(step))
    }

    /// Returns whether a fetch of `step` should wait for this running download: it has some of `step`, and nothing that the
    /// caller does not need. `needed` is all that the caller waits for.
    pub(crate) fn is_worth_joining(&self, step: &Self, needed: &Self, likeness: Likeness) -> bool {
        let mut has_some = false;
        let step_names = step.names(likeness);
        let needed_names = needed.names(likeness);
        for (id, tip) in &self.0 {
            let is_named = |names: &BTreeSet<&[u8]>| tip.names.iter().any(|name| names.contains(&name[..]));
            let is_tag_of_another = tip.peeled.is_some_and(|target| self.contains(&target));
            if !needed.contains(id) && !is_named(&needed_names) && !is_tag_of_another {
                return false;
            }
            has_some |= step.contains(id) || is_named(&step_names);
        }
        has_some
    }

    fn names(&self, likeness: Likeness) -> BTreeSet<&[u8]> {
        match likeness {
            Likeness::SameId => BTreeSet::new(),
            Likeness::SameReference => self.0.values().flat_map(|tip| &tip.names).map(Vec::as_slice).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> ObjectId {
        ObjectId::parse(format!("{number:040}").as_bytes()).unwrap()
    }

    /// A tip from 50 on is an annotated tag of the one 50 below.
    fn tips(all: &[(&str, u8)]) -> NewTips {
        let tip = |number: u8| Some(Tip { id: id(number), peeled: number.checked_sub(50).map(id) });
        let edits = all.iter().map(|(name, number)| (format!("refs/{name}").into_bytes(), tip(*number))).collect();
        NewTips::new(&all.iter().map(|(_, number)| id(*number)).collect(), &edits)
    }

    fn steps(all: &[(&str, u8)], head: u8) -> Vec<Vec<u8>> {
        let mut left = all.to_vec();
        let mut steps = Vec::new();
        while !left.is_empty() {
            let step = tips(&left).next_step(Some(id(head)));
            steps.push(left.extract_if(.., |(_, number)| step.contains(&id(*number))).map(|tip| tip.1).collect());
        }
        steps
    }

    #[test]
    fn few_tips_get_a_step_each_and_a_tag_travels_with_its_commit() {
        let all = [("pull/1/head", 1), ("heads/gh-pages", 2), ("heads/main", 3), ("tags/v1", 53)];
        assert_eq!(steps(&all, 3), [vec![3, 53], vec![2], vec![1]]);
    }

    #[test]
    fn many_tips_take_three_steps() {
        let names = Vec::from_iter((1..=12).map(|n| format!("{}/{n}", if n <= 6 { "pull" } else { "heads" })));
        let all = Vec::from_iter(names.iter().map(String::as_str).zip(1..));
        assert_eq!(steps(&all, 9), [vec![9], vec![7, 8, 10, 11, 12], vec![1, 2, 3, 4, 5, 6]]);
    }

    #[test]
    fn a_download_is_joined_only_if_it_has_nothing_unrelated() {
        let main = tips(&[("heads/main", 1)]);
        let both = tips(&[("heads/main", 1), ("heads/gh-pages", 2)]);
        let joins = |running: &NewTips, step, needed| running.is_worth_joining(step, needed, Likeness::SameReference);
        assert!(joins(&main, &both, &both) && joins(&both, &main, &both));
        assert!(!joins(&both, &main, &main));
        assert!(!joins(&tips(&[("heads/gh-pages", 2)]), &main, &both));
        assert!(joins(&tips(&[("heads/main", 1), ("tags/v1", 51)]), &main, &main));
        let earlier = tips(&[("heads/main", 7)]);
        assert!(joins(&earlier, &main, &main) && !earlier.is_worth_joining(&main, &main, Likeness::SameId));
    }
}
