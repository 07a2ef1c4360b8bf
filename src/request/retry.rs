//! Lets a client's retry join the check of its first attempt. [`Retries`](crate::core::router::Retries) says what counts as one.

use std::time::Duration;

use futures::future::BoxFuture;
use http::request::Parts;

use crate::{
    core::router::{CLIENT_TIMEOUT_MIN, ClientRequest},
    key::Key,
    provider::CLIENT,
    runtime::Shared,
    util::running_time,
};

/// A retry may take this much longer to reach the validating holder than its first attempt did.
const TRANSIT_SLACK: Duration = Duration::from_millis(250);

/// Runs `validate` with `max_age`, extended by the time that this attempt has `waited`. For a retry, it is extended by
/// the time since the first attempt instead.
pub(super) async fn as_first_attempt<'a, T>(
    shared: &Shared,
    key: &Key,
    request: &Parts,
    max_age: Duration,
    waited: Duration,
    validate: impl FnOnce(Duration) -> BoxFuture<'a, T>,
) -> T {
    let Some(client) = request.headers.get(CLIENT) else { return validate(max_age.saturating_add(waited)).await };
    let request = (client.as_bytes().to_vec(), key.clone());
    let now = shared.context.uptime();
    let first_arrival = shared.routing.validations.retries().first_arrival(now, &request);
    // A mirror that begins its response early abandons an attempt too, and repeats it. That is no retry.
    let is_retry = first_arrival + TRANSIT_SLACK < now.saturating_sub(waited);
    let waited = if is_retry { now - first_arrival + TRANSIT_SLACK } else { waited };
    let mut validated = validate(max_age.saturating_add(waited));
    if let Some(output) = running_time::timeout(CLIENT_TIMEOUT_MIN, &mut validated).await {
        return output;
    }
    let mut attempt = SlowAttempt { shared, unanswered: Some(request), first_arrival };
    let output = validated.await;
    attempt.unanswered = None;
    output
}

/// Records its request as abandoned if it is dropped without a response.
struct SlowAttempt<'a> {
    shared: &'a Shared,
    unanswered: Option<ClientRequest>,
    first_arrival: Duration,
}

impl Drop for SlowAttempt<'_> {
    fn drop(&mut self) {
        if let Some(request) = self.unanswered.take() {
            let now = self.shared.context.uptime();
            self.shared.routing.validations.retries().record_abandoned(now, request, self.first_arrival);
        }
    }
}
