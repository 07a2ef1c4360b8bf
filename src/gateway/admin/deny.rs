//! Lists, adds and removes deny rules.

use std::{collections::BTreeSet, sync::Arc};

use axum::{Extension, extract::State as Shared, response::Response};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    coverage,
    extract::{Parameters, ToDeny, json_response},
};
use crate::{
    api,
    core::catalog::{DenyRule, Intent, is_pattern},
    gateway::{
        auth::{
            origin::OriginAuthorizer,
            principal::{ALL, Principal},
            rules::Right,
        },
        problem::Problem,
        state::State,
    },
    key::Key,
    provider::{deny::concern::concerns, tier::LowerTier},
};

/// How many of the repositories that a pattern covers are tried at their origin.
const ASKED_MAX: usize = 100;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DenyParams {
    /// What clients are told, in at most 1,000 bytes.
    #[serde(default)]
    reason: String,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Entry {
    Rule(api::DenyRule),
    /// A pattern that the client may read. It is sent to a lower tier that sees only some rules, so that the tier keeps
    /// its stored rules outside these patterns.
    Readable {
        pattern: Key,
        readable: bool,
    },
}

pub(super) async fn list(
    Shared(state): Shared<Arc<State>>,
    Extension(principal): Extension<Principal>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let credential = headers.get(header::AUTHORIZATION);
    let origin = state.origin_for(&principal, credential);
    if origin.is_none() {
        principal.require_any_access()?;
    }
    let is_tier = LowerTier::parse(&headers).is_some();
    // A lower tier would drop the rules that this node has yet to learn.
    if is_tier && state.client.waits_to_be_ready().await.is_some() {
        return Err(Problem::not_ready("the node is still joining the cluster"));
    }
    let readable =
        Vec::from_iter(principal.readable_patterns().into_iter().filter_map(|pattern| Key::new(pattern).ok()));
    let mut shown = Vec::new();
    for rule in state.client.deny_rules() {
        let pattern = &rule.pattern;
        let is_visible = principal.may_see_key(&state.client, pattern)
            || principal.may_deny(pattern.as_str())
            || readable.iter().any(|readable| is_concerned(&state, pattern, readable));
        if is_visible || is_readable_at(origin, &state, &principal, credential, pattern).await? {
            let files = files_of_folder(&state, pattern).filter(|_| is_tier);
            shown.extend(files.map(|pattern| DenyRule { pattern, ..rule.clone() }));
            shown.push(rule);
        }
    }
    let mut entries = Vec::from_iter(shown.into_iter().map(|rule| Entry::Rule(rule.into())));
    if is_tier && origin.is_none() && !principal.may(Right::Monitor, ALL) {
        if readable.is_empty() {
            principal.authorize(Right::Read, ALL)?;
        }
        entries.extend(readable.into_iter().map(|pattern| Entry::Readable { pattern, readable: true }));
    }
    Ok(json_response(entries))
}

/// Returns a pattern for the files of a key that is a folder. A lower tier has each of them as a key.
fn files_of_folder(state: &State, rule: &Key) -> Option<Key> {
    let files = format!("{rule}/*");
    let is_folder = !rule.as_str().ends_with('*') && state.client.key_of(&format!("/{files}")).ok()? == *rule;
    Key::new(files).ok().filter(|_| is_folder)
}

/// Returns whether `origin` lets the client read a repository that `rule` denies.
///
/// # Errors
/// The origin cannot tell, or rejects the credential. Omitting the rule instead would make a lower tier conclude that it was removed.
async fn is_readable_at(
    origin: Option<&OriginAuthorizer>,
    state: &State,
    principal: &Principal,
    credential: Option<&HeaderValue>,
    rule: &Key,
) -> Result<bool, Problem> {
    let Some(origin) = origin.filter(|_| state.transport.mount_of(rule).is_none()) else { return Ok(false) };
    let keys = if is_pattern(rule) { state.client.covered_by(rule).await } else { vec![rule.clone()] };
    let repositories = BTreeSet::from_iter(keys.iter().map(|key| state.client.read_as(key)));
    for repository in repositories.iter().take(ASKED_MAX) {
        match origin.authorize(&state.client, &principal.caller, repository, credential).await {
            Ok(()) => return Ok(true),
            Err(problem) if problem.status() == StatusCode::FORBIDDEN => {}
            Err(problem) if problem.status() == StatusCode::UNAUTHORIZED && credential.is_none() => {}
            Err(problem) => return Err(problem),
        }
    }
    Ok(false)
}

fn is_concerned(state: &State, rule: &Key, readable: &Key) -> bool {
    let mirror = [rule, readable].into_iter().find_map(|pattern| state.transport.mount_of(pattern));
    concerns(rule.as_str(), readable.as_str(), mirror.map_or("", |mirror| mirror.0.kind()))
}

pub(super) async fn add(
    Shared(state): Shared<Arc<State>>,
    ToDeny(patterns): ToDeny,
    Extension(principal): Extension<Principal>,
    Parameters(DenyParams { reason }): Parameters<DenyParams>,
) -> Result<Response, Problem> {
    let ack = state.client.add_rules(&patterns, &reason).await?;
    let covered = coverage::of(&state, &patterns).await;
    let note = coverage::warning(&state, &principal, &covered).await;
    Ok(json_response(api::IntentAck { note, covered: Some(covered), ..ack.into() }))
}

pub(super) async fn remove(Shared(state): Shared<Arc<State>>, ToDeny(patterns): ToDeny) -> Result<Response, Problem> {
    let mut rules = state.client.deny_rules();
    rules.retain(|rule| patterns.contains(&rule.pattern));
    let has_own = rules.iter().any(|rule| !rule.inherited);
    let note = match rules.iter().find(|rule| rule.inherited) {
        Some(rule) if has_own => Some(format!("an upstream tier still denies {}", rule.pattern)),
        Some(rule) => {
            return Err(Problem::bad_request(format!(
                "the rule {} comes from an upstream tier; remove it there",
                rule.pattern
            )));
        }
        None if has_own => None,
        None => Some(format!("there was no rule {}; see `deny --list`", patterns[0])),
    };
    Ok(json_response(api::IntentAck { note, ..state.client.write_rules(&patterns, Intent::Undeny).await?.into() }))
}
