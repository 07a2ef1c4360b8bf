//! Decides how a mirror's references change to match a listing. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
};

use super::{
    coverage,
    object::ObjectId,
    ref_filter::HIDDEN_REFS,
    references::{Edits, HEAD, Head, Reference, References, is_valid_name},
};
use crate::provider::Scope;

/// git appends `.lock` to a name, and file systems allow 255 bytes.
const COMPONENT_BYTES_MAX: usize = 250;

/// The objects that the origin lists but cannot send, with its error.
pub(crate) type Broken = BTreeMap<ObjectId, String>;

/// Why a reference is not mirrored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Skipped {
    pub(crate) reason: String,
    /// Its object, if that is the cause.
    pub(crate) broken: Option<ObjectId>,
}

/// The references that later listings have already decided.
#[derive(Debug)]
pub(crate) struct Overtaken {
    pub(crate) scope: Scope,
    pub(crate) names: BTreeSet<Vec<u8>>,
}

impl Overtaken {
    pub(crate) fn none() -> Self {
        Self { scope: Scope::none(), names: BTreeSet::new() }
    }

    pub(crate) fn covers(&self, name: &[u8]) -> bool {
        self.scope.covers(name) || self.names.contains(name)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) edits: Edits,
    pub(crate) head: Option<Head>,
    pub(crate) skipped: BTreeMap<Vec<u8>, Skipped>,
}

impl Plan {
    /// Plans an exact copy of another mirror.
    pub(crate) fn copy(ours: &References, theirs: &References) -> Self {
        let head = theirs.head.clone().filter(|_| theirs.head != ours.head);
        Self { edits: differences(ours.iter(), theirs.iter(), |a, b| a == b), head, skipped: BTreeMap::new() }
    }

    /// Plans an update of `scope` from the origin.
    pub(crate) fn update(
        ours: &References,
        theirs: &References,
        scope: &Scope,
        overtaken: &Overtaken,
        broken: &Broken,
    ) -> Self {
        let is_overtaken = |name: &[u8]| {
            overtaken.covers(name) || overtaken.covers(HEAD.as_bytes()) && ours.default_branch() == Some(name)
        };
        // Not all servers peel tags.
        let mut changes =
            differences(ours.within(scope).filter(|one| !one.is_hidden()), theirs.within(scope), |a, b| a.id == b.id);
        let loses_head = ours.default_branch().is_some_and(|branch| changes.get(branch) == Some(&None));
        let follows_head = (scope.covers(HEAD.as_bytes()) || loses_head) && !overtaken.covers(HEAD.as_bytes());
        if let Some(branch) =
            theirs.default_branch().filter(|branch| follows_head && ours.get(branch) != theirs.get(branch))
        {
            changes.insert(branch.to_vec(), theirs.get(branch));
        }
        changes.retain(|name, _| !is_overtaken(name));
        let mut plan = Self { edits: coverage::extend(ours, scope), ..Self::default() };
        // Deletions make room for other names, and the default branch wins a conflict.
        let mut changes = Vec::from_iter(changes);
        changes.sort_by_key(|(name, tip)| (tip.is_some(), theirs.default_branch() != Some(name)));
        for (name, tip) in changes {
            match tip.map(|tip| {
                plan.admit(ours, &name, tip.id, broken, |other| theirs.get(other).is_some() || is_overtaken(other))
            }) {
                Some(Err(skipped)) => {
                    plan.skipped.insert(name, skipped);
                }
                _ => {
                    plan.edits.insert(name, tip);
                }
            }
        }
        if follows_head && theirs.head != ours.head {
            match theirs.head_id().and_then(|id| is_whole(id, broken).err()) {
                Some(skipped) => {
                    plan.skipped.insert(HEAD.into(), skipped);
                }
                None => plan.head.clone_from(&theirs.head),
            }
        }
        plan
    }

    /// Checks that `name` can be stored, and deletes the references in its way that the origin is not known to have.
    fn admit(
        &mut self,
        ours: &References,
        name: &[u8],
        id: ObjectId,
        broken: &Broken,
        is_listed: impl Fn(&[u8]) -> bool,
    ) -> Result<(), Skipped> {
        let refuse = |reason: String| Err(Skipped { reason, broken: None });
        is_whole(id, broken)?;
        if ours.get(name).is_some() {
            return Ok(());
        }
        if !is_valid_name(name) || name.split(|byte| *byte == b'/').any(|part| part.len() > COMPONENT_BYTES_MAX) {
            return refuse("its name is invalid or too long".to_owned());
        }
        let folder = [name, b"/"].concat();
        let parents = (0..name.len()).filter(|at| name[*at] == b'/').map(|at| &name[..at]);
        let planned =
            self.edits.range(folder.clone()..).map(|(name, _)| &name[..]).take_while(|name| name.starts_with(&folder));
        let exists = |other: &&[u8]| self.edits.get(*other).copied().unwrap_or_else(|| ours.get(other)).is_some();
        let others = parents.chain(planned).chain(ours.below(&folder).map(|one| one.name));
        let conflicts = Vec::from_iter(others.filter(exists).map(<[u8]>::to_vec));
        if let Some(other) = conflicts.iter().find(|other| is_listed(other)) {
            return refuse(format!("git cannot store it beside {}", String::from_utf8_lossy(other)));
        }
        self.edits.extend(conflicts.into_iter().map(|other| (other, None)));
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.edits.is_empty() && self.head.is_none()
    }

    pub(crate) fn apply(&self, ours: &References) -> References {
        let mut new = ours.edited(&self.edits);
        new.head = self.head.clone().or(new.head);
        new
    }

    /// Returns the objects that the plan needs, and that no reference of the mirror points at.
    pub(crate) fn wants(&self, ours: &References) -> BTreeSet<ObjectId> {
        let detached = if let Some(Head::Detached(id)) = self.head { Some(id) } else { None };
        let ids = self.edits.values().flatten().map(|tip| tip.id).chain(detached);
        ours.without_tips(ids.collect())
    }

    /// Returns the part that neither deletes a visible reference nor needs that, and keeps HEAD.
    pub(crate) fn without_removals(self) -> Self {
        let mut edits = self.moves_to(&self.edits.values().flatten().map(|tip| tip.id).collect());
        // These record what a partial mirror covers.
        edits.extend(self.edits.into_iter().filter(|(name, _)| name.starts_with(HIDDEN_REFS.as_bytes())));
        Self { edits, ..Self::default() }
    }

    /// Returns the edits that can be made while the mirror has only `stored` of the new objects. Deletions wait for the rest,
    /// so that a renamed branch is never missing under both names, and so do the names that need a deletion.
    pub(crate) fn moves_to(&self, stored: &BTreeSet<ObjectId>) -> Edits {
        let is_deleted = |name: &[u8]| self.edits.get(name) == Some(&None);
        let needs_deletion = |name: &[u8]| {
            let folder = [name, b"/"].concat();
            let mut parents = (0..name.len()).filter(|at| name[*at] == b'/').map(|at| &name[..at]);
            let mut below = self.edits.range(folder.clone()..).take_while(|(other, _)| other.starts_with(&folder));
            parents.any(is_deleted) || below.any(|(_, tip)| tip.is_none())
        };
        let mut moves = Edits::new();
        for (name, tip) in &self.edits {
            let is_stored = tip.is_some_and(|tip| stored.contains(&tip.id));
            if is_stored && !name.starts_with(HIDDEN_REFS.as_bytes()) && !needs_deletion(name) {
                moves.insert(name.clone(), *tip);
            }
        }
        moves
    }
}

fn is_whole(id: ObjectId, broken: &Broken) -> Result<(), Skipped> {
    broken.get(&id).map_or(Ok(()), |reason| Err(Skipped { reason: reason.clone(), broken: Some(id) }))
}

/// Compares two sorted lists.
fn differences<'a>(
    ours: impl Iterator<Item = Reference<'a>>,
    theirs: impl Iterator<Item = Reference<'a>>,
    is_same: impl Fn(Reference<'a>, Reference<'a>) -> bool,
) -> Edits {
    let mut ours = ours.peekable();
    let mut edits = Edits::new();
    for new in theirs {
        while let Some(old) = ours.next_if(|old| old.name < new.name) {
            edits.insert(old.name.to_vec(), None);
        }
        if !ours.next_if(|old| old.name == new.name).is_some_and(|old| is_same(old, new)) {
            edits.insert(new.name.to_vec(), new.tip());
        }
    }
    edits.extend(ours.map(|old| (old.name.to_vec(), None)));
    edits
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `NAME=ID ...`.
    fn parse(text: &str) -> References {
        let records =
            text.split(' ').filter_map(|one| one.split_once('=')).map(|(name, id)| format!("{id:0>40} refs/{name}\n"));
        References::new(None, String::from_iter(records).into())
    }

    #[test]
    fn a_plan_without_removals_keeps_every_name() {
        let ours = parse("a=1 b=1 c=1 d/e=1");
        let plan = Plan::update(&ours, &parse("a=2 c/x=2 d=2 f=2"), &Scope::all(), &Overtaken::none(), &Broken::new());
        assert_eq!(plan.without_removals().apply(&ours), parse("a=2 b=1 c=1 d/e=1 f=2"));
    }

    #[test]
    fn a_listing_changes_only_what_it_covers_and_no_later_one_has_covered() {
        let broken = Broken::from([(parse("x=9").get(b"refs/x").unwrap().id, String::new())]);
        for (ours, theirs, scope, overtaken, expected, skipped) in [
            ("a=1 ab=1 b=1", "a=2 b=2", "refs/a", "-", "a=2 b=1", 0),
            ("a=3 ab=3 b=1", "a=2 ac=2 b=2", "", "refs/a", "a=3 ab=3 b=2", 0),
            ("a=1 datad-gossip/x=1", "a/b=2", "", "-", "a/b=2 datad-gossip/x=1", 0),
            ("a=1", "a/b=2", "refs/a/b", "-", "a/b=2", 0),
            ("a/b=1", "a=1 a/b=2 c=1 c/d=1 e..f=1", "", "-", "a/b=2 c=1", 3),
            ("a=1 c=1", "a=9 b=9 c=2", "", "-", "a=1 c=2", 2),
        ] {
            let [scope, overtaken] = [scope, overtaken].map(|prefix| Scope::from_iter([prefix]));
            let overtaken = Overtaken { scope: overtaken, names: BTreeSet::new() };
            let plan = Plan::update(&parse(ours), &parse(theirs), &scope, &overtaken, &broken);
            assert_eq!((parse(ours).edited(&plan.edits), plan.skipped.len()), (parse(expected), skipped), "{theirs}");
        }
    }
}
