//! Decides whether a failed request is sent again, after which pause, and what the last error says.

use std::time::Duration;

use model::RequestId;
use tokio::time::{Instant, sleep};

use crate::error::{ApiError, ErrorCode};

/// Timeout for a controller that accepted a call but does not answer. An election takes less time.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// First back-off between rounds over all controllers. A failover takes about a second, so long pauses would be noticed.
pub(super) const FIRST_BACKOFF: Duration = Duration::from_millis(10);
pub(super) const LAST_BACKOFF: Duration = Duration::from_millis(250);

/// Tries the controllers in turn, with a back-off after each round, until one gives a response that is not retryable.
pub(super) struct Retry {
    endpoints: usize,
    asked: Asked,
    attempt: usize,
    give_up: Instant,
    pub patience: Duration,
    backoff: Duration,
    /// Once an attempt has an unknown outcome, a later "not done" does not prove that the request was not carried out.
    perhaps_done: bool,
    /// An error that a controller returned. It says more than a timeout or connection error of another controller.
    said: Option<ApiError>,
}

impl Retry {
    pub(super) fn new(endpoints: usize, deadline: Duration, asked: Asked) -> Self {
        let give_up = Instant::now() + deadline;
        Self {
            patience: ATTEMPT_TIMEOUT,
            endpoints,
            asked,
            attempt: 0,
            give_up,
            backoff: FIRST_BACKOFF,
            perhaps_done: false,
            said: None,
        }
    }

    /// Returns the number of the current attempt, from 0.
    pub(super) fn attempt(&self) -> usize {
        self.attempt
    }

    /// Returns the timeout of an attempt that begins now.
    pub(super) fn limit(&self) -> Duration {
        self.give_up.saturating_duration_since(Instant::now()).min(self.patience)
    }

    /// Waits until the next attempt is due, or returns the request's final error.
    pub(super) async fn failed(&mut self, error: ApiError) -> Result<(), ApiError> {
        if let Some(pause) = self.pause_after(error)? {
            sleep(pause).await;
        }
        Ok(())
    }

    fn pause_after(&mut self, error: ApiError) -> Result<Option<Duration>, ApiError> {
        if !error.is_retryable() {
            return Err(refused(error, self.perhaps_done, self.asked));
        }
        self.perhaps_done |= error.is(ErrorCode::Timeout);
        if matches!(error.known_code(), Some(ErrorCode::NoQuorum | ErrorCode::Overloaded)) {
            self.said = Some(error.clone());
        }
        let pause = (self.attempt + 1).is_multiple_of(self.endpoints).then_some(self.backoff);
        if Instant::now() + pause.unwrap_or_default() >= self.give_up {
            return Err(given_up(self.said.take().unwrap_or(error), self.perhaps_done, self.asked));
        }
        tracing::debug!(code = error.code, %error, attempt = self.attempt, "asking the next controller");
        self.attempt += 1;
        if pause.is_some() {
            self.backoff = (self.backoff * 2).min(LAST_BACKOFF);
        }
        Ok(pause)
    }
}

/// Kind of a request that is retried. It decides what the final error can say.
#[derive(Clone, Copy)]
pub(super) enum Asked {
    Read,
    Change(RequestId),
    /// A join. A retry with the same key would be the same request, but the caller discards the key when the join fails.
    Join,
}

pub(super) fn given_up(error: ApiError, perhaps_done: bool, asked: Asked) -> ApiError {
    match asked {
        Asked::Change(id) if perhaps_done => ApiError::timeout(format!(
            "it is not known whether the request was carried out ({error}); asking again with --request-id {id} is safe"
        )),
        Asked::Join if perhaps_done => ApiError::timeout(format!(
            "it is not known whether the join was carried out ({error}); if it was, the token is used, and another one is needed"
        )),
        Asked::Join if error.is(ErrorCode::Unavailable) => {
            let hint = "if the controllers run and can be reached, copy the token again: it holds their addresses and certificate";
            ApiError { message: format!("{error}; {hint}"), ..error }
        }
        // An unanswered read changes nothing, so its outcome is never in doubt.
        Asked::Read if error.is(ErrorCode::Timeout) => {
            ApiError { subject: error.subject, ..ErrorCode::Unavailable.error(error.message) }
        }
        _ => error,
    }
}

/// Builds the final error for a refusal. A refusal by the quorum holds for all earlier attempts too. Three codes are exceptions:
/// with them the quorum has not looked the request up, or the id belongs to another request. Earlier attempts may then have been
/// carried out.
pub(super) fn refused(error: ApiError, perhaps_done: bool, asked: Asked) -> ApiError {
    match error.known_code() {
        Some(ErrorCode::Unauthenticated | ErrorCode::Forbidden | ErrorCode::RequestReused) => {
            given_up(error, perhaps_done, asked)
        }
        _ => error,
    }
}

/// Names the controller in the error, where that helps to find the trouble.
pub(super) fn naming(endpoint: &str, mut error: ApiError) -> ApiError {
    if error.is_retryable() {
        error.message = format!("{endpoint}: {}", error.message);
    }
    error
}

pub(super) fn unanswered(endpoint: &str, limit: Duration) -> ApiError {
    ApiError::timeout(format!("{endpoint} did not answer within {limit:.1?}")).of_connection()
}
