//! `GET /-/plan`: estimates the data movement of a membership change.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use axum::{extract::State as Shared, response::Response};
use http::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::runtime::Handle;

use super::extract::{Monitor, Parameters, json_response};
use crate::{
    api,
    client::ForecastError,
    core::{membership::View, placement::Change},
    gateway::{problem::Problem, state::State},
    key::{NodeName, Zone},
};

/// The most members that one plan may add or remove.
const PLAN_NAMES_MAX: usize = 64;
/// Limits on each weight and on their sum. Weights determine the number of virtual nodes, and these limits keep the
/// time to build the ring at tens of milliseconds.
const WEIGHT_MAX: u32 = 1_000;
const PLAN_WEIGHT_MAX: u64 = 20_000;
/// Shorter than the command line's own timeout.
const PLAN_TIMEOUT: Duration = Duration::from_secs(25);
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PlanParams {
    /// Members to remove, separated by commas. A plan may name 64 members.
    #[serde(default)]
    without: String,
    /// Zones whose members to remove, separated by commas.
    #[serde(default)]
    without_zone: String,
    /// Members to add, as `NAME=WEIGHT` or `NAME=WEIGHT@ZONE`, separated by commas. Weights are
    /// limited to 1,000 each and 20,000 in total.
    #[serde(default)]
    with: String,
}

pub(super) async fn plan(
    Shared(state): Shared<Arc<State>>,
    _: Monitor,
    Parameters(PlanParams { without, without_zone, with }): Parameters<PlanParams>,
) -> Result<Response, Problem> {
    let (mut change, zones) = change_of(&without, &with)?;
    for zone in without_zone.split(',').filter(|zone| !zone.is_empty()).collect::<BTreeSet<_>>() {
        change.without.extend(members_of(&state.client.view(), &parse_zone(zone)?)?);
    }
    let permit = state.admin_limits.plans.acquire().await?;
    let client = state.client.clone();
    let runtime = Handle::current();
    // Building a ring and looking up every key would block a runtime thread.
    let planned = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        runtime.block_on(tokio::time::timeout(PLAN_TIMEOUT, client.forecast_with_zones(&change, &zones)))
    });
    match planned.await {
        Ok(Ok(Ok(forecast))) => Ok(json_response(api::Plan::from(forecast))),
        Ok(Ok(Err(error @ ForecastError::Interrupted))) => Err(Problem::overloaded(error.to_string())),
        Ok(Ok(Err(error))) => Err(Problem::bad_request(error.to_string())),
        Ok(Err(_)) => Err(Problem::overloaded(format!("the plan timed out after {PLAN_TIMEOUT:?}"))),
        Err(error) => {
            Err(Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "failed", "The plan failed", error.to_string()))
        }
    }
}

fn parse_zone(text: &str) -> Result<Zone, Problem> {
    Zone::new(text).map_err(|error| Problem::bad_request(error.to_string()))
}

/// Returns the members of `zone` that own keys.
fn members_of(view: &View, zone: &Zone) -> Result<Vec<NodeName>, Problem> {
    let members: Vec<_> = view.ring().nodes().iter().filter(|name| view.zone_of(name) == Some(zone)).cloned().collect();
    if members.is_empty() {
        return Err(Problem::bad_request(format!(
            "no member that owns keys is in zone {zone}; `members` lists the zones"
        )));
    }
    Ok(members)
}

/// Parses the lists of leaving and joining members, and the zones of the latter.
fn change_of(without: &str, with: &str) -> Result<(Change, BTreeMap<NodeName, Zone>), Problem> {
    let parts =
        |list: &str| -> Vec<String> { list.split(',').filter(|part| !part.is_empty()).map(str::to_owned).collect() };
    let names = parts(without).len() + parts(with).len();
    if names > PLAN_NAMES_MAX {
        return Err(Problem::bad_request(format!("a plan is limited to {PLAN_NAMES_MAX} names; this one has {names}")));
    }
    let name = |text: &str| NodeName::new(text).map_err(|error| Problem::bad_request(format!("{text}: {error}")));
    let without = parts(without).iter().map(|text| name(text)).collect::<Result<_, _>>()?;
    let mut zones = BTreeMap::new();
    let weighted = |text: &String| {
        let (text, zone) = text.split_once('@').map_or((text.as_str(), None), |(text, zone)| (text, Some(zone)));
        let pair = text.split_once('=').and_then(|(node, weight)| Some((node, weight.parse().ok()?)));
        let (node, weight) =
            pair.ok_or_else(|| Problem::bad_request(format!("{text}: expected NAME=WEIGHT, such as node-4=100")))?;
        if weight > WEIGHT_MAX {
            return Err(Problem::bad_request(format!("{text}: the weight must be 0 to {WEIGHT_MAX}")));
        }
        if let Some(zone) = zone {
            zones.insert(name(node)?, parse_zone(zone)?);
        }
        Ok((name(node)?, weight))
    };
    let with: Vec<(NodeName, u32)> = parts(with).iter().map(weighted).collect::<Result<_, _>>()?;
    let weight: u64 = with.iter().map(|(_, weight)| u64::from(*weight)).sum();
    if weight > PLAN_WEIGHT_MAX {
        let detail = format!("the weights add up to {weight}; the limit is {PLAN_WEIGHT_MAX}");
        return Err(Problem::bad_request(detail));
    }
    Ok((Change { without, with }, zones))
}
