//! Adds, removes and lists deny rules.

use super::Client;
use crate::{
    core::{
        catalog::{DenyRule, Intent, IntentAck, IntentError, REASON_BYTES_MAX},
        membership::Capability,
    },
    key::Key,
    operations::broadcast_intent,
};

impl Client {
    /// Makes every node refuse matching requests with [`RouteError::Denied`](crate::RouteError::Denied), even for held and pinned keys.
    /// `pattern` is a key, a pattern as for [`pin`](Self::pin), or in a mirror `npm/demo@1.0.1` or `oci/team/app:1.2`. Case is ignored.
    ///
    /// The rule is as durable as a pin. If the call is cancelled, it may or may not apply.
    ///
    /// # Errors
    /// See [`IntentError`].
    pub async fn deny(&self, pattern: &Key, reason: &str) -> Result<IntentAck, IntentError> {
        let intent = Intent::Deny { reason: Vec::from_iter(reason.split_whitespace()).join(" ").into() };
        if !intent.is_valid() {
            return Err(IntentError::Rule(format!("the reason must be text of at most {REASON_BYTES_MAX} bytes")));
        }
        if let Some(member) = self.view().member_without(Capability::DENY) {
            return Err(IntentError::Unsupported(member.clone()));
        }
        broadcast_intent::write(&self.shared.as_ref().into(), self.normalize_rule(pattern)?, intent).await
    }

    /// Removes a [rule](Self::deny). Others may still match the same keys.
    ///
    /// # Errors
    /// See [`IntentError`].
    pub async fn undeny(&self, pattern: &Key) -> Result<IntentAck, IntentError> {
        let pattern = if self.has_deny_rule(pattern) { pattern.clone() } else { self.normalize_rule(pattern)? };
        broadcast_intent::write(&self.shared.as_ref().into(), pattern, Intent::Undeny).await
    }

    /// Returns all deny rules.
    #[must_use]
    pub fn deny_rules(&self) -> Vec<DenyRule> {
        let rules = self.shared.lookup.policy.denied.load();
        rules.iter().map(|rule| DenyRule { pattern: rule.pattern.clone(), reason: rule.reason.to_string() }).collect()
    }

    pub(crate) fn has_deny_rule(&self, pattern: &Key) -> bool {
        self.shared.lookup.policy.denied.load().iter().any(|rule| rule.pattern == *pattern)
    }

    pub(crate) fn normalize_rule(&self, pattern: &Key) -> Result<Key, IntentError> {
        if let Some(mount) = self.shared.context.mount_of(pattern) {
            return mount.0.normalize_rule(pattern).map_err(IntentError::Rule);
        }
        let example = format!("/{pattern}").replace(['*', '?'], "x");
        let is_repository = || self.key_of(&example).is_ok_and(|key| !key.as_str().ends_with(".git"));
        let bare = pattern.as_str().strip_suffix(".git").filter(|_| is_repository());
        Ok(bare.and_then(|bare| Key::new(bare).ok()).unwrap_or_else(|| pattern.clone()))
    }
}
