//! Detects clock skew without gossip, from the `Date` header of each member's gateway.

#![expect(clippy::disallowed_methods, reason = "it compares them with the real clock")]

use std::time::{Duration, SystemTime};

use datad_gossip::internal::api::{Clock, Member};
use futures::future::join_all;
use serde_json::json;

use crate::cli::endpoint::{client_for, gateway_url};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The same threshold as in `core/membership/clocks.rs`.
const SKEW_MAX: Duration = Duration::from_secs(60);

/// Returns the reachable members whose clock is far from this machine's.
pub(super) async fn compare(members: &[Member]) -> Vec<Clock> {
    let asked = members.iter().map(async |member| {
        let url = format!("{}/-/healthz", gateway_url(member.http.as_deref()?));
        let answer = client_for(&url).timeout(TIMEOUT).build().ok()?.get(url).send().await.ok()?;
        let date = httpdate::parse_http_date(answer.headers().get("date")?.to_str().ok()?).ok()?;
        let now = SystemTime::now();
        let seconds = |apart: Duration| i64::try_from(apart.as_secs()).ok();
        let ahead = match date.duration_since(now) {
            Ok(ahead) => seconds(ahead)?,
            Err(behind) => -seconds(behind.duration())?,
        };
        let is_apart = ahead.unsigned_abs() > SKEW_MAX.as_secs();
        is_apart.then(|| serde_json::from_value(json!({ "node": member.name, "ahead_seconds": ahead })).ok())?
    });
    join_all(asked).await.into_iter().flatten().collect()
}
