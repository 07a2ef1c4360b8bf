//! Applies the deny rules to a key: where a request enters, at its holder, and before a fetch.

use super::{context::Context, lookup::Lookup};
use crate::provider::deny::{DenyList, Rule};
use crate::{key::Key, route_error::RouteError};

/// Fails if a rule denies `key`, or the package, repository or file that it belongs to.
pub(crate) fn check_denied(context: &Context, lookup: &Lookup, key: &Key) -> Result<(), RouteError> {
    let rules = lookup.policy.denied.load();
    if rules.is_empty() {
        return Ok(());
    }
    let rule = rule_for(context, lookup, &rules, key);
    rule.map_or(Ok(()), |rule| Err(RouteError::Denied { key: key.clone(), reason: rule.explain() }))
}

/// Returns one of `rules` that applies to `key`.
pub(crate) fn rule_for<'r>(context: &Context, lookup: &Lookup, rules: &'r DenyList, key: &Key) -> Option<&'r Rule> {
    match context.mount_of(key) {
        Some(mount) => mount.0.denial(rules, key),
        None => rules.find(key).or_else(|| lookup.policy.ancestors(key).find_map(|ancestor| rules.find(&ancestor))),
    }
}
