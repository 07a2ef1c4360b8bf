//! Sends a fetch that no holder of a repository can serve to the one that has listed it, or else to the first. That node gets what it wants from the origin.

use http::{HeaderValue, Request, Response};
use tokio::time::timeout_at;

use super::state::{Router, Served};
use crate::{
    core::router::Verdict,
    key::NodeName,
    net::wire::Rejection,
    provider::{AT_LEAST, Body, LISTED, SECOND_OPINION, Scope, VALIDATION},
    request::{loop_check, partial::ask_part, scoped_update, stall_probe::until_lost},
    route_error::{Attempt, AttemptError, RouteError},
};

/// Which objects a holder may get from the origin for a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wants {
    /// Only tips that it has listed.
    Listed,
    Any,
}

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
        loop_check::check(&shared, &self.key, &self.parts, || holders.clone()).await?;
        let mut reachable =
            Vec::from_iter(holders.into_iter().filter(|node| !self.attempts.unanswered().contains(node)));
        // Another holder may be behind on the references that the fetch names.
        reachable.retain(|node| self.validator().is_none_or(|validator| validator == node));
        // What the origin has listed is no new key, so it costs the client's quota nothing.
        for node in &reachable {
            let served = self.ask_holder(node, Wants::Listed).await?;
            if served.is_some() || !self.lacks_wants() {
                return Ok(served);
            }
        }
        self.charge_client()?;
        let Some(node) = reachable.first() else { return Ok(None) };
        self.ask_holder(node, Wants::Any).await
    }

    /// Returns whether the fallback may deepen too little although its references are the origin's.
    pub(super) fn lacks_shallow_commits(&self) -> bool {
        self.validator().is_some() && self.selection.lacks_unnamed() && self.deepens()
    }

    /// Returns whether the request is a fetch that deepens the client's shallow commits.
    pub(super) fn deepens(&self) -> bool {
        let scoped = scoped_update::provider(&self.shared, &self.key).zip(self.body.kept());
        scoped.is_some_and(|(scoped, body)| scoped.deepens(&self.parts, body))
    }

    /// Has the validator fetch the client's shallow commits that no reference reaches. Returns `None` if it does not respond, and
    /// the holders are to be tried again.
    pub(super) async fn fetch_shallow_commits(&mut self) -> Result<Option<Served>, RouteError> {
        // It looks complete, so it must not replace an error.
        self.selection.take_fallback();
        let Some(node) = self.validator().cloned().filter(|_| self.selection.start_fetch()) else {
            return Err(self.exhausted());
        };
        self.charge_client()?;
        self.wait_for_wants();
        let Some(mut response) = self.send_to_holder(&node, Wants::Any).await? else {
            self.reset_attempts();
            return Ok(None);
        };
        // The origin lacks whatever is still missing.
        response.headers_mut().remove(SECOND_OPINION);
        self.attempts.note_fetch();
        Ok(Some((node, response)))
    }

    async fn ask_holder(&mut self, node: &NodeName, wants: Wants) -> Result<Option<Served>, RouteError> {
        let response = self.send_to_holder(node, wants).await?;
        Ok(response.and_then(|response| self.judge_wants(node, response)))
    }

    async fn send_to_holder(&mut self, node: &NodeName, wants: Wants) -> Result<Option<Response<Body>>, RouteError> {
        let Some(body) = self.body.kept() else { return Ok(None) };
        let mut request = Request::from_parts(self.parts.clone(), body.clone());
        if wants == Wants::Listed {
            request.headers_mut().insert(VALIDATION, HeaderValue::from_static(LISTED));
        }
        let asked = tokio::select! {
            biased;
            asked = timeout_at(self.deadline, Box::pin(ask_part(&self.shared, &self.key, node, &request))) => asked,
            () = until_lost(&self.shared, &self.key, node) => return Ok(None),
        };
        let error = match asked {
            Ok(Ok(response)) => return Ok(Some(response)),
            Ok(Err(Some(Rejection::Failed(reason)))) => {
                self.error(vec![Attempt::new(node.clone(), AttemptError::FetchFailed(reason))])
            }
            Ok(Err(_)) => return Ok(None),
            Err(_) => self.still_fetching(),
        };
        self.selection.take_fallback();
        Err(error)
    }

    fn judge_wants(&mut self, node: &NodeName, response: Response<Body>) -> Option<Served> {
        match self.classify(node, &response) {
            Verdict::Missing(Some(_)) => None,
            // The holder has the wants now, and lacks something else.
            verdict @ Verdict::Missing(None) => {
                self.selection.take_fallback();
                self.selection.offer(verdict, None, (node.clone(), response));
                None
            }
            _ => Some((node.clone(), response)),
        }
    }
}
