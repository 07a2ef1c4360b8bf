//! Receives a webhook delivery.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use axum::{
    Json,
    body::Body,
    extract::{Request, State as Shared},
    response::{IntoResponse, Response},
};
use futures::TryStreamExt;
use http::{HeaderMap, StatusCode, header};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};
use tracing::info;

use super::{
    aliases::spellings,
    payload::{self, EventKind, Repository},
    signature::WebhookSecret,
};
use crate::{
    api::Started,
    client::Client,
    gateway::{problem::Problem, state::State},
    key::Key,
};

/// GitHub's limit.
const PAYLOAD_BYTES_MAX: usize = 25 << 20;
/// Form encoding can triple the size.
const FORM_BYTES_MAX: usize = 3 * PAYLOAD_BYTES_MAX;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn receive(Shared(state): Shared<Arc<State>>, request: Request) -> Result<Response, Problem> {
    let Some(secret) = state.webhook_secret.load_full() else {
        let detail = "this node has no webhook secret; start it with --webhook-secret-file";
        return Err(Problem::new(StatusCode::FORBIDDEN, "not-allowed", "Webhooks are disabled", detail));
    };
    let _permit = state.admin_limits.webhooks.acquire().await?;
    let (parts, body) = request.into_parts();
    let bytes_max = if payload::is_form(&parts.headers) { FORM_BYTES_MAX } else { PAYLOAD_BYTES_MAX };
    let timed_out = |_| Problem::bad_request(format!("the body did not arrive within {BODY_TIMEOUT:?}"));
    let (body, memory) =
        timeout(BODY_TIMEOUT, read(body, bytes_max, &state.admin_limits.webhook_bytes)).await.map_err(timed_out)??;
    let kind = EventKind::of(&parts.headers);
    // Hashing and parsing megabytes would stall a runtime thread.
    let parsed = tokio::task::spawn_blocking(move || {
        let _memory = memory;
        verify_and_parse(&secret, kind, &parts.headers, &body)
    });
    let Some(repository) = parsed.await.map_err(|error| Problem::not_ready(error.to_string()))?? else {
        return Ok(ignored(None, "this event does not change any reference"));
    };
    let former_paths = state.renames.observe(&repository, Instant::now());
    let mut keys = Vec::from_iter(key_of(&state.client, &repository));
    keys.extend(former_paths.iter().filter_map(|path| key_of(&state.client, &repository.at(path))));
    match keys.first() {
        Some(key) => update(&state, key, &keys).await,
        // GitLab sends system hooks for users and groups too, and expects them to succeed.
        None if kind == EventKind::System => Ok(ignored(None, "this event names no repository of this cluster")),
        None => Err(Problem::bad_request("the payload names no repository that matches this node's origins")),
    }
}

/// Buffers a body, and charges it to a budget that all deliveries share: their senders are not authenticated yet.
async fn read(
    body: Body,
    bytes_max: usize,
    budget: &Arc<Semaphore>,
) -> Result<(Vec<u8>, OwnedSemaphorePermit), Problem> {
    let reserve = |bytes: usize| {
        let permit = u32::try_from(bytes).ok().and_then(|bytes| budget.clone().try_acquire_many_owned(bytes).ok());
        permit.ok_or_else(|| Problem::overloaded("too many large webhooks are in progress; redeliver this one"))
    };
    let mut chunks = body.into_data_stream();
    let mut buffer = Vec::new();
    let mut memory = reserve(0)?;
    while let Some(chunk) = chunks.try_next().await.map_err(|error| Problem::bad_request(error.to_string()))? {
        if buffer.len() + chunk.len() > bytes_max {
            return Err(Problem::too_large(format!("a webhook's body is limited to {} MiB", bytes_max >> 20)));
        }
        memory.merge(reserve(chunk.len())?);
        buffer.extend_from_slice(&chunk);
    }
    Ok((buffer, memory))
}

/// Returns the repository of an authentic delivery, or `None` if the event is irrelevant.
fn verify_and_parse(
    secret: &WebhookSecret,
    kind: EventKind,
    headers: &HeaderMap,
    body: &[u8],
) -> Result<Option<Repository>, Problem> {
    let form_field = payload::form_field(headers, body);
    // GitHub signs the encoded form. Gitea, Forgejo and Gogs sign the JSON inside it.
    if ![Some(body), form_field.as_deref()].into_iter().flatten().any(|signed| secret.has_signed(headers, signed)) {
        let detail =
            "the signature or X-Gitlab-Token is missing or wrong; give the forge the secret in --webhook-secret-file";
        let problem = Problem::new(StatusCode::UNAUTHORIZED, "no-signature", "Invalid webhook signature", detail);
        return Err(problem.with_header(header::WWW_AUTHENTICATE, "Signature"));
    }
    let repository = (kind != EventKind::Irrelevant).then(|| Repository::parse(form_field.as_deref().unwrap_or(body)));
    repository.transpose().map_err(|error| Problem::bad_request(format!("invalid webhook payload: {error}")))
}

fn key_of(client: &Client, repository: &Repository) -> Option<Key> {
    let urls: Vec<&str> = repository.urls.iter().map(String::as_str).collect();
    client.key_of_repository(&urls, repository.path.as_deref())
}

/// Updates every spelling of `names` that is in use. `key` is the forge's own spelling.
async fn update(state: &State, key: &Key, names: &[Key]) -> Result<Response, Problem> {
    let mut keys = BTreeSet::new();
    for name in names {
        keys.extend(spellings(&state.client, name).await);
    }
    // The push may have created a repository that is pinned, or whose absence is cached.
    if !keys.contains(key) && state.client.is_in_demand(key).await {
        keys.insert(key.clone());
    }
    info!(%key, updates = keys.len(), "received a webhook");
    let Some(reported) = keys.get(key).or(keys.first()) else {
        return Ok(ignored(Some(key.clone()), "no node holds it"));
    };
    if !keys.iter().all(|key| state.background.update(&state.client, key)) {
        return Err(Problem::overloaded("too many updates are in progress; redeliver this webhook"));
    }
    Ok((StatusCode::ACCEPTED, Json(Started::of(reported.clone()))).into_response())
}

fn ignored(key: Option<Key>, reason: &'static str) -> Response {
    Json(Started::nothing(key, reason)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bodies_are_limited_one_by_one_and_together() {
        let budget = Arc::new(Semaphore::new(15));
        let read = async |bytes| {
            read(Body::from(vec![0_u8; bytes]), 10, &budget).await.map_err(|problem| problem.into_response().status())
        };
        assert_eq!(read(11).await.unwrap_err(), 413);
        let first = read(10).await.unwrap();
        assert_eq!(read(10).await.unwrap_err(), 503);
        drop(first);
        assert_eq!(read(10).await.unwrap().0.len(), 10);
    }
}
