//! The readiness probe.

use std::sync::Arc;

use axum::extract::State as Shared;

use crate::{
    core::membership::MemberState,
    gateway::{problem::Problem, state::State},
};

pub(super) async fn readyz(Shared(state): Shared<Arc<State>>) -> Result<&'static str, Problem> {
    match state.client.own_state() {
        Some(MemberState::Leaving | MemberState::Away) => return Err(Problem::not_ready("the node is about to stop")),
        Some(MemberState::Draining) => return Err(Problem::not_ready("the node is draining")),
        Some(MemberState::Left) => return Err(Problem::not_ready("the node has left the cluster")),
        _ => {}
    }
    if !state.client.shared().context.is_running() {
        return Err(Problem::not_ready("the node has stopped"));
    }
    if let Some(what) = state.client.waits_to_be_ready().await {
        return Err(Problem::not_ready(format!("the node is joining the cluster: waiting for {what}")));
    }
    if state.requests.is_exhausted() {
        return Err(Problem::overloaded("the node is at its limit of concurrent requests"));
    }
    Ok("ready\n")
}
