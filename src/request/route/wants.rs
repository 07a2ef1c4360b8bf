//! Sends a fetch that no holder of a repository can serve to the one that has listed it, or else to the first. That node gets what it wants from the origin.

use http::{HeaderValue, Request};
use tokio::time::timeout_at;

use super::state::{Router, Served};
use crate::{
    core::{membership::Capability, router::Verdict},
    key::NodeName,
    net::wire::Rejection,
    provider::{AT_LEAST, LISTED, Scope, VALIDATION},
    request::{loop_check, partial::ask_part, stall_probe::until_lost},
    route_error::{Attempt, AttemptError, RouteError},
};

impl Router {
    /// Returns `None` if the holder has to search the origin instead.
    pub(super) async fn fetch_wants(&mut self) -> Result<Option<Served>, RouteError> {
        let shared = self.shared.clone();
        if !self.lacks_wants() || self.parts.headers.contains_key(AT_LEAST) || shared.context.is_offline {
            return Ok(None);
        }
        if !shared.routing.origins.has_failed(&(self.key.clone(), Scope::all())) {
            self.wait_for_wants();
        }
        let holders = shared.lookup.holders_by_preference(&self.key);
        if !shared.lookup.view.load().all_support(Capability::EARLY_LISTINGS) {
            return Ok(None);
        }
        loop_check::check(&shared, &self.key, &self.parts, || holders.clone()).await?;
        let reachable = Vec::from_iter(holders.into_iter().filter(|node| !self.attempts.unanswered().contains(node)));
        // What the origin has listed is no new key, so it costs the client's quota nothing.
        for node in &reachable {
            if let Some(served) = self.ask_holder(node, LISTED).await? {
                return Ok(Some(served));
            }
        }
        self.charge_client()?;
        let Some(node) = reachable.first() else { return Ok(None) };
        self.ask_holder(node, "done").await
    }

    async fn ask_holder(&mut self, node: &NodeName, validation: &'static str) -> Result<Option<Served>, RouteError> {
        let Some(body) = self.body.kept() else { return Ok(None) };
        let mut request = Request::from_parts(self.parts.clone(), body.clone());
        request.headers_mut().insert(VALIDATION, HeaderValue::from_static(validation));
        let asked = tokio::select! {
            biased;
            asked = timeout_at(self.deadline, Box::pin(ask_part(&self.shared, &self.key, node, &request))) => asked,
            () = until_lost(&self.shared, &self.key, node) => return Ok(None),
        };
        let error = match asked {
            Ok(Ok(response)) if !matches!(self.classify(node, &response), Verdict::Missing(_)) => {
                return Ok(Some((node.clone(), response)));
            }
            Ok(Err(Some(Rejection::Failed(reason)))) => {
                self.error(vec![Attempt::new(node.clone(), AttemptError::FetchFailed(reason))])
            }
            Ok(_) => return Ok(None),
            Err(_) => self.still_fetching(),
        };
        self.selection.take_fallback();
        Err(error)
    }
}
