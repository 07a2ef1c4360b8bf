//! The clocks of nodes that do not gossip: each gateway tells the time in the field `Date` of its responses.

#![expect(clippy::disallowed_methods, reason = "it compares them with the real clock")]

use std::time::{Duration, SystemTime};

use datad_gossip::api::{Clock, Member};
use futures::future::join_all;
use serde_json::json;

use crate::cli::endpoint::{client_for, gateway_url};

const TIMEOUT: Duration = Duration::from_secs(3);
/// As nodes that gossip, see `core/membership/clocks.rs`.
const APART: Duration = Duration::from_secs(60);

/// Those members whose clock is far from that of this machine, as far as their gateways answer.
pub(super) async fn compare(members: &[Member]) -> Vec<Clock> {
    let asked = members.iter().map(async |member| {
        let url = format!("{}/-/healthz", gateway_url(member.http.as_deref()?));
        let answer = client_for(&url).timeout(TIMEOUT).build().ok()?.get(url).send().await.ok()?;
        let date = httpdate::parse_http_date(answer.headers().get("date")?.to_str().ok()?).ok()?;
        let (now, seconds) = (SystemTime::now(), |apart: Duration| i64::try_from(apart.as_secs()).ok());
        let ahead = match date.duration_since(now) {
            Ok(ahead) => seconds(ahead)?,
            Err(behind) => -seconds(behind.duration())?,
        };
        let is_apart = ahead.unsigned_abs() > APART.as_secs();
        is_apart.then(|| serde_json::from_value(json!({ "node": member.name, "ahead_seconds": ahead })).ok())?
    });
    join_all(asked).await.into_iter().flatten().collect()
}
