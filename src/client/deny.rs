//! Adds, removes and lists deny rules.

use std::sync::Arc;

use super::Client;
use crate::{
    core::catalog::{DenyRule, Intent, IntentAck, IntentError, REASON_BYTES_MAX},
    key::Key,
    operations::{broadcast_intent, key_sets},
    provider::{
        Block,
        deny::{DenyList, Rule, Spellings, inherited::InheritedKey},
    },
    runtime::{Shared, denials::rule_for, ports::registry::Which},
};

/// # Deny rules
impl Client {
    /// Makes every node refuse matching requests with [`RouteError::Denied`](crate::RouteError::Denied), even for held and pinned keys.
    /// `pattern` is a key, a pattern as for [`pin`](Self::pin), or in a mirror `npm/demo@1.0.1` or `oci/team/app:1.2`. Case is ignored.
    ///
    /// The rule is as durable as a pin. If the call is cancelled, it may or may not apply.
    ///
    /// # Errors
    /// See [`IntentError`].
    pub async fn deny(&self, pattern: &Key, reason: &str) -> Result<IntentAck, IntentError> {
        self.add_rules(&self.rules_to_add(pattern).await?, reason).await
    }

    pub(crate) async fn add_rules(&self, patterns: &[Key], reason: &str) -> Result<IntentAck, IntentError> {
        let intent = Intent::Deny { reason: Vec::from_iter(reason.split_whitespace()).join(" ").into() };
        if !intent.is_valid() {
            return Err(IntentError::Rule(format!("the reason must be text of at most {REASON_BYTES_MAX} bytes")));
        }
        self.write_rules(patterns, intent).await
    }

    /// Removes a [rule](Self::deny). Others may still match the same keys, and an [inherited](DenyRule::inherited) one stays.
    ///
    /// # Errors
    /// See [`IntentError`].
    pub async fn undeny(&self, pattern: &Key) -> Result<IntentAck, IntentError> {
        self.write_rules(&self.rules_to_remove(pattern)?, Intent::Undeny).await
    }

    /// Returns the acknowledgement of the first pattern, which is written last.
    pub(crate) async fn write_rules(&self, patterns: &[Key], intent: Intent) -> Result<IntentAck, IntentError> {
        let parts = self.shared.as_ref().into();
        for pattern in &patterns[1..] {
            broadcast_intent::write(&parts, pattern.clone(), intent.clone()).await?;
        }
        broadcast_intent::write(&parts, patterns[0].clone(), intent).await
    }

    /// Returns the meanings of `typed` that cover something held, or else all of them.
    pub(crate) async fn rules_to_add(&self, typed: &Key) -> Result<Vec<Key>, IntentError> {
        let mut patterns = self.normalize_rule(typed)?;
        if patterns == [typed.clone()] {
            return Ok(patterns);
        }
        let mut covering = Vec::new();
        for pattern in &patterns {
            if !self.covered_by(pattern).await.is_empty() {
                covering.push(pattern.clone());
            }
        }
        if !covering.is_empty() {
            // What was typed as a valid rule always applies.
            patterns.retain(|pattern| pattern == typed || covering.contains(pattern));
        } else if !self.covered_by(typed).await.is_empty() {
            patterns.push(typed.clone());
        }
        Ok(patterns)
    }

    /// Returns the stored rules that mean the same as `typed`, or else its first meaning.
    pub(crate) fn rules_to_remove(&self, typed: &Key) -> Result<Vec<Key>, IntentError> {
        let fold = |pattern: &Key| pattern.as_str().to_lowercase().replace("@v", "@");
        let meanings = |pattern: &Key| {
            let others = self.normalize_rule(pattern).unwrap_or_default();
            Vec::from_iter(others.iter().chain([pattern]).map(fold))
        };
        let wanted = meanings(typed);
        let mut stored = Vec::from_iter(self.deny_rules().into_iter().map(|rule| rule.pattern));
        stored.dedup();
        stored.retain(|pattern| wanted.contains(&fold(pattern)) || meanings(pattern).contains(&wanted[0]));
        if stored.is_empty() {
            stored.push(self.normalize_rule(typed)?.remove(0));
        }
        Ok(stored)
    }

    /// Returns the held keys that a rule would deny, without their blocks.
    pub(crate) async fn covered_by(&self, pattern: &Key) -> Vec<Key> {
        let Shared { context, lookup, .. } = &*self.shared;
        let mut rules = DenyList::default();
        rules.set(pattern, Some(&Arc::default()));
        // Rules ignore case, so a longer prefix could miss keys.
        let mirror = context.mount_of(pattern).map_or("", |mount| mount.0.name());
        self.held_files(mirror, usize::MAX, &|key| rule_for(context, lookup, &rules, key).is_some()).await
    }

    pub(crate) async fn held_files(
        &self,
        prefix: &str,
        limit: usize,
        filter: &(dyn Fn(&Key) -> bool + Sync),
    ) -> Vec<Key> {
        let is_wanted =
            |key: &Key| filter(key) && Block::parse(key).is_none() && !self.shared.lookup.ready_holders(key).is_empty();
        key_sets::find(&self.shared.as_ref().into(), Which::All, prefix, limit, is_wanted).await.unwrap_or_default()
    }

    /// Returns all deny rules, including those of upstream tiers.
    #[must_use]
    pub fn deny_rules(&self) -> Vec<DenyRule> {
        let rules = self.shared.lookup.policy.denied.load();
        let describe = |rule: &Rule| DenyRule {
            pattern: rule.pattern.clone(),
            reason: rule.reason.to_string(),
            inherited: rule.is_inherited(),
        };
        rules.iter().map(describe).collect()
    }

    #[cfg(feature = "gateway")]
    pub(crate) fn has_deny_rule(&self, pattern: &Key) -> bool {
        self.shared.lookup.policy.denied.load().iter().any(|rule| rule.pattern == *pattern)
    }

    pub(crate) fn normalize_rule(&self, pattern: &Key) -> Result<Spellings, IntentError> {
        if InheritedKey::parse(pattern).is_some() {
            return Err(IntentError::Rule(format!(
                "`{pattern}` can never match; it is reserved for the rules of upstream tiers"
            )));
        }
        if let Some(mount) = self.shared.context.mount_of(pattern) {
            return mount.0.normalize_rule(pattern).map_err(IntentError::Rule);
        }
        let example = format!("/{pattern}").replace(['*', '?'], "x");
        let is_repository = || self.key_of(&example).is_ok_and(|key| !key.as_str().ends_with(".git"));
        let bare = pattern.as_str().strip_suffix(".git").filter(|_| is_repository());
        Ok(vec![bare.and_then(|bare| Key::new(bare).ok()).unwrap_or_else(|| pattern.clone())])
    }
}
