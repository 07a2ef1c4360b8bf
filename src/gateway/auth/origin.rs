//! Rights that the origin of a key decides: it is asked with the client's own credential.
//!
//! ```text
//!   client -- credential --> gateway -- the same credential --> origin: does it give the key to this client?
//!                               |  <-- yes, for a minute; and for an hour if it does not answer --
//!                               v
//!                     the node's copy, which it fetched with its own credential
//! ```
//!
//! Credentials are kept as hashes with a secret of this process, in memory. Nothing of them reaches other nodes.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use http::{HeaderValue, StatusCode};
use ring::{hmac, rand::SystemRandom};
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::principal::{forbidden, unauthorized};
use crate::{
    client::Client,
    gateway::{client_limits::Caller, problem::Problem},
    key::Key,
    provider::{Admission, UpdateError},
    util::fair_semaphore::FairSemaphore,
};

/// How long the origin may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two questions to an origin that does not answer, and between two about a client that may go on meanwhile:
/// it should not wait for the answer too often.
const RETRY: Duration = Duration::from_secs(2);
const RETRY_OFFLINE: Duration = Duration::from_secs(30);
/// Questions at once, shared by the clients that cause them.
const ASKED_MAX: usize = 64;
/// Answers that are kept.
const ANSWERS_MAX: usize = 65_536;

/// For how long an answer of the origin counts.
#[derive(Debug, Clone, Copy)]
pub struct OriginRights {
    /// While the origin answers.
    pub kept: Duration,
    /// While it does not, if it has given the key to this client before.
    pub kept_offline: Duration,
}

/// What the origins have answered.
pub(crate) struct OriginAuthorizer {
    settings: OriginRights,
    secret: hmac::Key,
    places: FairSemaphore<Caller>,
    answers: Mutex<HashMap<Vec<u8>, Arc<Answer>>>,
}

/// The answer about one key and credential.
#[derive(Default)]
struct Answer {
    /// Held while the origin is asked, so that others with the same credential wait for its answer.
    turn: tokio::sync::Mutex<()>,
    last: Mutex<Last>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Last {
    /// What the origin said, and when.
    said: Option<(Admission, Instant)>,
    /// Since when it has said nothing, although it was asked.
    silent: Option<Instant>,
}

impl fmt::Debug for OriginAuthorizer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AtOrigin").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl OriginAuthorizer {
    pub(crate) fn new(settings: OriginRights) -> Self {
        let secret = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        let secret = secret.expect("the system has random numbers");
        Self { settings, secret, places: FairSemaphore::new(ASKED_MAX), answers: Mutex::default() }
    }

    /// Fails unless the origin gives `key` to a client with this credential.
    pub(crate) async fn authorize(
        &self,
        client: &Client,
        caller: &Caller,
        key: &Key,
        credential: Option<&HeaderValue>,
    ) -> Result<(), Problem> {
        let answer = self.answer(key, credential);
        let _turn = answer.turn.lock().await;
        let mut last = *answer.last.lock().expect("no panic under this lock");
        if self.is_due(last) {
            let too_many = || Problem::overloaded("the origins are asked about too many clients; try again");
            let _permit = self.places.try_acquire(caller).ok_or_else(too_many)?;
            let asked = timeout(TIMEOUT, client.admits(key, credential)).await;
            match asked.unwrap_or_else(|_| Err(UpdateError::Unavailable("it takes too long".to_owned()))) {
                Ok(said) => last = Last { said: Some((said, Instant::now())), silent: None },
                Err(why) => {
                    debug!(%key, %why, "the origin does not say whether a client may read this key");
                    last.silent = Some(Instant::now());
                }
            }
            *answer.last.lock().expect("no panic under this lock") = last;
        }
        self.judge(last)
    }

    fn is_due(&self, last: Last) -> bool {
        let is_known = last.said.is_some_and(|(_, at)| at.elapsed() < self.settings.kept);
        let retry = if self.judge(last).is_ok() { RETRY_OFFLINE } else { RETRY };
        !is_known && last.silent.is_none_or(|at| at.elapsed() >= retry)
    }

    fn judge(&self, Last { said, silent }: Last) -> Result<(), Problem> {
        match said.filter(|(_, at)| silent.is_none() || at.elapsed() < self.settings.kept_offline) {
            Some((Admission::Granted, _)) => Ok(()),
            Some((Admission::Unauthorized, _)) => Err(unauthorized(
                "The origin wants to know who you are",
                "send the credential that you use there, with a user and a password",
            )),
            Some((Admission::Refused, _)) => Err(forbidden("the origin has no such key for you")),
            None => {
                let detail = "the origin does not say whether you may read this key; try again";
                let problem =
                    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no-answer", "The origin does not answer", detail);
                Err(problem.with_retry_after(RETRY))
            }
        }
    }

    fn answer(&self, key: &Key, credential: Option<&HeaderValue>) -> Arc<Answer> {
        let mut context = hmac::Context::with_key(&self.secret);
        // A key has no control characters.
        context.update(key.as_str().as_bytes());
        context.update(&[0, u8::from(credential.is_some())]);
        context.update(credential.map_or(&[], HeaderValue::as_bytes));
        let mut answers = self.answers.lock().expect("no panic under this lock");
        if answers.len() >= ANSWERS_MAX {
            // Strangers can cause any number of refusals; they must not push out what others need while the origin is down.
            answers.retain(|_, answer| answer.last.lock().is_ok_and(|last| self.judge(*last).is_ok()));
        }
        if answers.len() >= ANSWERS_MAX {
            answers.clear();
        }
        answers.entry(context.sign().as_ref().to_vec()).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ago: u64) -> Instant {
        Instant::now() - Duration::from_secs(ago)
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_counts_for_a_while_and_longer_while_the_origin_is_silent() {
        tokio::time::advance(Duration::from_secs(10_000)).await;
        let settings = OriginRights { kept: Duration::from_secs(60), kept_offline: Duration::from_secs(3_600) };
        let origin = OriginAuthorizer::new(settings);
        for (said, silent, is_due, is_open) in [
            (None, None, true, false),
            (Some((Admission::Granted, at(59))), None, false, true),
            (Some((Admission::Granted, at(61))), None, true, true),
            (Some((Admission::Granted, at(61))), Some(at(1)), false, true),
            (Some((Admission::Granted, at(3_599))), Some(at(29)), false, true),
            (Some((Admission::Granted, at(3_599))), Some(at(31)), true, true),
            (Some((Admission::Granted, at(3_601))), Some(at(1)), false, false),
            (Some((Admission::Refused, at(61))), Some(at(1)), false, false),
            (None, Some(at(1)), false, false),
            (None, Some(at(3)), true, false),
        ] {
            let last = Last { said, silent };
            assert_eq!((origin.is_due(last), origin.judge(last).is_ok()), (is_due, is_open), "{last:?}");
        }
    }

    #[test]
    fn refusals_do_not_push_out_what_the_origin_has_granted() {
        let settings = OriginRights { kept: Duration::from_secs(60), kept_offline: Duration::from_secs(3_600) };
        let (origin, key) = (OriginAuthorizer::new(settings), Key::new("a").unwrap());
        let credential = |text: String| HeaderValue::from_str(&text).unwrap();
        let granted = origin.answer(&key, None);
        granted.last.lock().unwrap().said = Some((Admission::Granted, Instant::now()));
        for number in 0..ANSWERS_MAX + 10 {
            origin.answer(&key, Some(&credential(number.to_string())));
        }
        assert!(Arc::ptr_eq(&granted, &origin.answer(&key, None)));
        assert!(origin.answers.lock().unwrap().len() < 100);
    }
}
