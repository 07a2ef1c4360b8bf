//! The data path: admits and authorizes a request, cleans its headers, and passes it to the router.

mod metering;
mod refusal;

use std::{
    sync::{Arc, OnceLock, atomic::Ordering},
    time::Duration,
};

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header, request::Parts, uri::PathAndQuery};

use self::metering::metered;
use super::{
    access_log::line::LogLine,
    admin::page,
    auth::{
        principal::{Identity, Principal},
        rules::Right,
    },
    client_limits::Caller,
    headers, internal_redirect,
    problem::Problem,
    server::{slow_readers::Guards, slow_senders::IdleTimeoutBody},
    stale_prefix,
    state::State,
};
use crate::{
    core::membership::MemberState,
    key::{Key, KeyError},
    provider::{
        self, AT_LEAST, CLIENT, ClientName, FetchQuota, MayRead, Mount, MountError, RequestPlan, RequiresLogin,
        ServedBy,
        tier::{LowerTier, OriginCall},
    },
    route_error::ORIGIN_LOOP,
    util::{
        body::{BufferedBody, ThrottledBody},
        fair_semaphore::Full,
        plural::counted,
    },
};

/// How long a request waits for the node to join the cluster before it gets 503.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits for the body that is read before authorization. Only its body distinguishes an LFS upload from a download.
const PEEK_BYTES_MAX: usize = 256 << 10;
const PEEK_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves a data request. Its permit is added to `guards`.
pub(crate) async fn serve(
    state: &Arc<State>,
    principal: &Principal,
    request: Request<Body>,
    guards: &mut Guards,
) -> Response {
    let max = state.client_limits.requests_of(&principal.caller);
    let permit = match state.requests.try_acquire_within(&principal.caller, max) {
        Ok(permit) => permit,
        Err(Full::ForCaller) => {
            state.count_throttled(&principal.caller, "requests");
            let detail = format!(
                "this client has reached its limit of {}",
                counted(max, "concurrent request", "concurrent requests")
            );
            return Problem::too_many(detail, Duration::from_secs(1)).into_response();
        }
        Err(Full::ForAll) => {
            state.count_throttled(&principal.caller, "node");
            let detail = "this node is at its limit of concurrent requests; retry, or use another node";
            return Problem::overloaded(detail).into_response();
        }
    };
    if !state.client.shared().gossip.load_shedder.admit().await {
        state.count_throttled(&principal.caller, "node");
        return Problem::overloaded("this node lacks CPU time; retry, or use another node").into_response();
    }
    let log = guards.log.as_deref();
    let routed = match LowerTier::parse(request.headers()) {
        None => internal_redirect::follow(request, |request| route(state, principal, log, request)).await,
        Some(tier) => refusal::for_tier(Box::pin(route_for_tier(state, principal, log, tier, request)).await),
    };
    routed.inspect(|_| guards.permit = Some(permit)).unwrap_or_else(Problem::into_response)
}

/// Routes the request of a lower tier, unless it has already passed through this node.
async fn route_for_tier(
    state: &Arc<State>,
    principal: &Principal,
    log: Option<&LogLine>,
    tier: LowerTier,
    request: Request<Body>,
) -> Result<Response, Problem> {
    let id = state.transport.tier_id();
    if tier.chain.contains(id) {
        return Err(Problem::new(StatusCode::LOOP_DETECTED, "no-answer", "The key is unavailable", ORIGIN_LOOP));
    }
    let routed = internal_redirect::follow(request, |mut request| {
        request.extensions_mut().insert(tier.clone());
        route(state, principal, log, request)
    });
    // This context applies to what the node passes through to its origin.
    OriginCall::new(tier.chain.clone().with(id), tier.max_age).run(routed).await.0
}

async fn route(
    state: &Arc<State>,
    principal: &Principal,
    log: Option<&LogLine>,
    request: Request<Body>,
) -> Result<Response, Problem> {
    if request.uri().path() == "/"
        && !matches!(state.transport.plan(request.uri()), Err(KeyError::Listing))
        && let Some(response) = page::redirect(&request)
    {
        return Ok(response);
    }
    let mut request = request.map(|body| match http_body::Body::is_end_stream(&body) {
        true => provider::empty(),
        false => provider::body(IdleTimeoutBody::new(body, state.client_idle_timeout)),
    });
    to_origin_form(&mut request)?;
    let plan = match state.transport.plan(request.uri()) {
        Ok(plan) => plan,
        Err(KeyError::Listing) => return Ok(no_listing()),
        Err(error) => return page::redirect(&request).ok_or_else(|| no_key(state, error)),
    };
    let key = &plan.key;
    let acl_key = &plan.acl_key;
    let mount = plan.mount;
    if let Some(line) = log {
        line.set_key(&plan);
    }
    let (mut parts, body) = request.into_parts();
    headers::strip_request(&mut parts.headers);
    stale_prefix::mark(&mut parts);
    let (json, body) = peek_json(&parts, body).await?;
    // Before authorization: after a 401, git would send this cluster's token, and the push could not be redirected.
    if let Some(mut response) =
        state.transport.redirect_write(&plan, &parts, &json, has_cluster_token(state, principal, &parts.headers)).await
    {
        headers::add_sandbox_headers(response.headers_mut());
        return Ok(response.map(Body::new));
    }
    let mut request = Request::from_parts(parts, body);
    // Authorize before any lookup, so that neither a denial nor its timing reveals whether the key is held.
    match mount.filter(|mount| !mount.0.name().is_empty()) {
        Some(mount) => authorize_package(principal, mount, acl_key)?,
        None => authorize(state, principal, acl_key, request.headers()).await?,
    }
    if let Some(mount) = mount {
        describe_client(principal, mount, key, request.extensions_mut());
    }
    joined(state).await?;
    if request.extensions().get::<LowerTier>().is_some_and(|tier| tier.wants_progress) {
        return Ok(state.transport.progress(key).to_response());
    }
    if state.client_limits.limits_new_keys() {
        let refusal = QuotaRefusal::default();
        let quota = fetch_quota(state, &principal.caller, refusal.clone());
        // A mirror charges for the keys that it actually requests. A split file counts once, not for each block.
        if mount.is_none() && !state.client.is_held_or_fetching(key) {
            let charged = if state.client.is_repository(key) {
                state.client_limits.new_repository(key, &*quota.0)
            } else {
                (quota.0)()
            };
            charged.map_err(MountError::Quota)?;
        }
        request.extensions_mut().insert(quota);
        request.extensions_mut().insert(refusal);
    }
    if acl_key != key && mount.is_none() {
        // git-lfs repeats the user's header, but that version refers to the repository.
        request.headers_mut().remove(AT_LEAST);
    }
    if principal.rights.is_some() || has_cluster_token(state, principal, request.headers()) {
        // Providers and peers must not see credentials that were meant for this node.
        request.headers_mut().remove(header::AUTHORIZATION);
    }
    if principal.caller != Caller::Operator {
        request.headers_mut().insert(CLIENT, principal.caller.header_value());
    }
    let is_private = principal.is_private(acl_key);
    if is_private {
        request.extensions_mut().insert(RequiresLogin);
    }
    let mut response = forward(state, principal, &plan, request).await?;
    if is_private {
        provider::expiry::set_private(response.headers_mut());
    }
    Ok(response)
}

/// Tells a mirror what it needs to know about the client.
fn describe_client(principal: &Principal, mount: &Mount, key: &Key, extensions: &mut http::Extensions) {
    if let Identity::Subject(subject) = &principal.identity
        && mount.0.is_handshake(key)
    {
        extensions.insert(ClientName(subject.name.to_string()));
    }
    if principal.rights.is_some() && matches!(mount.0.kind(), "oci" | "hf") {
        let principal = principal.clone();
        extensions.insert(MayRead(Arc::new(move |key| principal.may(Right::Read, key.as_str()))));
    }
}

/// Refuses a listing in the format that S3 clients display.
fn no_listing() -> Response {
    let error = format!("<Error><Code>NotImplemented</Code><Message>{}</Message></Error>", KeyError::Listing);
    let document = format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n{error}\n");
    (StatusCode::NOT_IMPLEMENTED, [(header::CONTENT_TYPE, "application/xml")], document).into_response()
}

/// Reports a URL without a key. Only web origins have valid URLs that are too long; for other providers that stays a 400.
fn no_key(state: &State, error: KeyError) -> Problem {
    if state.transport.has_mounts() { Problem::bad_target(error) } else { error.into() }
}

/// Sends an authorized request through the router, and prepares the response for the client.
async fn forward(
    state: &Arc<State>,
    principal: &Principal,
    plan: &RequestPlan<'_>,
    mut request: Request<provider::Body>,
) -> Result<Response, Problem> {
    let began = tokio::time::Instant::now();
    let entry = state.request_feed.begin(&plan.key);
    let refusal: Option<QuotaRefusal> = request.extensions_mut().remove();
    let is_git = request.headers().get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"git/"));
    let response =
        state.transport.send(plan, request).await.or_else(|error| refusal::respond(error, is_git)).map_err(|error| {
            let wait = refusal.and_then(|refusal| refusal.0.get().copied());
            Problem::from(wait.map_or(error, MountError::Quota))
        });
    let response = response.map(for_client);
    let response = metered(state.client.shared().traffic.usage.meter(&plan.key), began.elapsed(), response);
    if let Some(entry) = entry {
        match &response {
            Ok(response) => entry.finish(response.status(), Some(response.headers())),
            Err(error) => entry.finish(error.status(), None),
        }
    }
    let response = response.inspect_err(|error| {
        if error.status() == StatusCode::SERVICE_UNAVAILABLE {
            state.count_throttled(&principal.caller, "holders");
        }
    })?;
    Ok(if state.client_limits.limits_bytes(&principal.caller) {
        throttle(state, principal, response)
    } else {
        response
    })
}

fn for_client(response: Response<provider::Body>) -> Response<provider::Body> {
    let (mut head, body) = response.into_parts();
    headers::strip_response(&mut head.headers);
    refusal::add_reason(&mut head);
    headers::add_sandbox_headers(&mut head.headers);
    if let Some(served_by) = head.extensions.get_mut::<ServedBy>() {
        headers::describe(&mut head.headers, served_by);
    }
    Response::from_parts(head, body)
}

/// Checks the right to read `key`, by the rules or at its origin.
async fn authorize(state: &State, principal: &Principal, key: &Key, headers: &HeaderMap) -> Result<(), Problem> {
    let credential = headers.get(header::AUTHORIZATION);
    match state.origin_for(principal, credential) {
        Some(origin) if !principal.may(Right::Read, key.as_str()) => {
            Box::pin(origin.authorize(&state.client, &principal.caller, key, credential)).await
        }
        _ => principal.authorize(Right::Read, key.as_str()),
    }
}

/// Checks the right to read a key of a named mirror.
fn authorize_package(principal: &Principal, mount: &Mount, key: &Key) -> Result<(), Problem> {
    if matches!(principal.identity, Identity::Subject(_)) && mount.0.is_handshake(key) {
        return Ok(());
    }
    principal.authorize(Right::Read, key.as_str()).map_err(Problem::with_basic_challenge_only)
}

/// Returns whether any `Authorization` header is meant for this cluster.
fn has_cluster_token(state: &State, principal: &Principal, headers: &HeaderMap) -> bool {
    // Where only this cluster's tokens are accepted, an unknown one may be valid on another node.
    let is_any_ours = principal.rights.is_some() && state.origin.is_none();
    headers.get_all(header::AUTHORIZATION).iter().any(|value| is_any_ours || state.auth.is_cluster_token(value))
}

/// Returns a copy of a small `+json` POST body, which is empty for other requests, and the unconsumed body.
async fn peek_json(parts: &Parts, body: provider::Body) -> Result<(Bytes, provider::Body), Problem> {
    let media_type = || parts.headers.get(header::CONTENT_TYPE)?.to_str().ok()?.split(';').next();
    if parts.method != Method::POST
        || !media_type().is_some_and(|kind| kind.trim().to_ascii_lowercase().ends_with("+json"))
    {
        return Ok((Bytes::new(), body));
    }
    let mut buffered = BufferedBody::new(body);
    if let Ok(Err(error)) = tokio::time::timeout(PEEK_TIMEOUT, buffered.fill(PEEK_BYTES_MAX)).await {
        return Err(Problem::bad_request(format!("cannot read the request body: {error}")));
    }
    Ok(buffered.into_bytes().map_or_else(|body| (Bytes::new(), body), |json| (json.clone(), provider::full(json))))
}

/// The time to wait, once the client's quota has refused a fetch. The router cannot tell that from an overloaded node.
#[derive(Clone, Default)]
struct QuotaRefusal(Arc<OnceLock<Duration>>);

/// Returns a function that charges `caller` for one fetch of uncached data.
fn fetch_quota(state: &Arc<State>, caller: &Caller, refusal: QuotaRefusal) -> FetchQuota {
    let state = state.clone();
    let caller = caller.clone();
    FetchQuota(Arc::new(move || {
        state.client_limits.new_key(&caller).inspect_err(|wait| {
            refusal.0.get_or_init(|| *wait);
            state.count_throttled(&caller, "new_keys");
        })
    }))
}

/// Throttles a response to its client's byte rate.
fn throttle(state: &Arc<State>, principal: &Principal, response: Response) -> Response {
    /// Small enough for the data to arrive evenly.
    const CHUNK_BYTES: usize = 16 << 10;
    let state = state.clone();
    let caller = principal.caller.clone();
    let mut was_throttled = false;
    let limiter = move |bytes| {
        let wait = state.client_limits.sent(&caller, bytes);
        if !wait.is_zero() && !std::mem::replace(&mut was_throttled, true) {
            state.count_throttled(&caller, "bytes");
        }
        wait
    };
    response.map(|body| Body::new(ThrottledBody::new(body, CHUNK_BYTES, limiter)))
}

/// Waits until the node has joined. Until then it would fetch keys that its peers already hold.
async fn joined(state: &State) -> Result<(), Problem> {
    if state.joined.load(Ordering::Relaxed) {
        return Ok(());
    }
    let has_joined = state.client.view_when(|view| {
        view.member(view.me()).is_some_and(|me| me.state.is_alive() && me.state != MemberState::Joining)
    });
    match Box::pin(tokio::time::timeout(JOIN_TIMEOUT, has_joined)).await {
        Ok(_) => state.joined.store(true, Ordering::Relaxed),
        Err(_) => return Err(Problem::not_ready("the node is still joining the cluster")),
    }
    Ok(())
}

/// Moves the authority to the `Host` header, so that providers see the same request for every HTTP version.
fn to_origin_form<B>(request: &mut Request<B>) -> Result<(), Problem> {
    if request.uri().authority().is_none() && request.uri().path().starts_with('/') {
        return Ok(());
    }
    let uri = std::mem::take(request.uri_mut());
    let target = uri.path_and_query().filter(|target| target.path().starts_with('/')).cloned();
    let target: PathAndQuery = target.ok_or_else(|| Problem::bad_request("the request target is not a path"))?;
    if let Some(authority) = uri.authority()
        && let Ok(host) = HeaderValue::from_str(authority.as_str())
    {
        request.headers_mut().insert(header::HOST, host);
    }
    *request.uri_mut() = Uri::from(target);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn providers_see_a_path_and_the_host_in_its_field() {
        let mut request = Request::get("http://example.com:81/a%20b?c=d").body(()).unwrap();
        to_origin_form(&mut request).unwrap();
        assert_eq!(request.uri(), "/a%20b?c=d");
        assert_eq!(request.headers()[header::HOST], "example.com:81");
    }

    #[test]
    fn a_target_that_is_not_a_path_is_refused() {
        for target in ["*", "example.com:443"] {
            let mut request = Request::options(target).body(()).unwrap();
            assert!(to_origin_form(&mut request).is_err(), "{target}");
        }
    }
}
