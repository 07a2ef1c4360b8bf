//! The readiness probe.

use std::{sync::Arc, time::Duration};

use axum::extract::State as Shared;

use crate::{
    client::Client,
    core::membership::MemberState,
    gateway::{problem::Problem, state::State},
};

/// How long `readyz` lets a node catch up with recent changes before it reports the node as behind.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn readyz(Shared(state): Shared<Arc<State>>) -> Result<&'static str, Problem> {
    match state.client.own_state() {
        Some(MemberState::Leaving | MemberState::Away) => return Err(Problem::not_ready("the node is about to stop")),
        Some(MemberState::Draining) => return Err(Problem::not_ready("the node is draining")),
        Some(MemberState::Left) => return Err(Problem::not_ready("the node has left the cluster")),
        state_now => {
            if let Some(what) = state.client.waits_to_join() {
                return Err(Problem::not_ready(format!("the node is joining the cluster: waiting for {what}")));
            }
            if state_now != Some(MemberState::Serving) {
                return Err(Problem::not_ready("the node is joining the cluster"));
            }
        }
    }
    if state.requests.is_exhausted() {
        return Err(Problem::overloaded("the node is at its limit of concurrent requests"));
    }
    if !catches_up(&state.client).await {
        return Err(Problem::not_ready("the node is still catching up with its peers"));
    }
    Ok("ready\n")
}

async fn catches_up(client: &Client) -> bool {
    let caught_up = async {
        while !client.is_caught_up().await {
            tokio::time::sleep(CATCH_UP_INTERVAL).await;
        }
    };
    tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await.is_ok()
}
