//! Reads a server's refusal: its own words, whether a retry may help, and what it says of the region.

use std::time::{Duration, SystemTime};

use hyper::{HeaderMap, StatusCode, header::RETRY_AFTER};

use super::xml::text;

/// Codes of passing trouble. Providers send them with the status 400, 409 or even 200.
const TRANSIENT: [&str; 7] = [
    "RequestTimeout",
    "SlowDown",
    "InternalError",
    "OperationAborted",
    "RequestRateLimitExceeded",
    "RequestLimitExceeded",
    "TooManyRequests",
];
const MAX_MESSAGE_CHARS: usize = 200;

/// A request that failed.
#[derive(Clone, Debug, Default, thiserror::Error)]
#[error("{request}: {answer}")]
pub(super) struct Failure {
    request: String,
    pub answer: String,
    /// 0 if the server gave no answer.
    pub status: u16,
    /// S3's word for it, such as `NoSuchKey`; empty if the server gave none.
    pub code: String,
    /// The bucket's region, if the server has named it.
    pub region: Option<String>,
    pub retry_after: Option<Duration>,
    pub is_transient: bool,
}

impl Failure {
    pub fn unanswered(request: &str, error: &anyhow::Error) -> Self {
        let answer = format!("{error:#}");
        // The TLS library's error is wrapped where no downcast reaches it.
        let is_transient = !answer.contains("invalid peer certificate");
        let answer = if is_transient {
            answer
        } else {
            answer + "; check the certificate, and that this system trusts its authority"
        };
        Self { request: request.into(), answer, is_transient, ..Self::default() }
    }

    pub fn refused(request: &str, status: StatusCode, headers: &HeaderMap, xml: &str) -> Self {
        let header = |name: &str| headers.get(name).and_then(|it| it.to_str().ok());
        let words = |name: &str, max: usize| -> String {
            text(xml, name).chars().map(|it| if it.is_control() { ' ' } else { it }).take(max).collect()
        };
        let (code, message, endpoint) =
            (words("Code", 80), words("Message", MAX_MESSAGE_CHARS), words("Endpoint", MAX_MESSAGE_CHARS));
        let is_name =
            |it: &String| (1..64).contains(&it.len()) && it.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-');
        // Servers name their region in other refusals too, where it is not the cause.
        let may_be_elsewhere = status.is_redirection()
            || matches!(&*code, "AuthorizationHeaderMalformed" | "InvalidRegion")
            || (status == StatusCode::BAD_REQUEST && code.is_empty());
        let region = header("x-amz-bucket-region").map_or_else(|| words("Region", 64), Into::into);
        let region = Some(region).filter(|it| may_be_elsewhere && is_name(it));
        let details = [
            (!message.is_empty()).then(|| format!(" ({})", message.trim_end_matches('.'))),
            region.as_ref().map(|it| format!("; the bucket is in the region {it}")),
            (!endpoint.is_empty()).then(|| format!("; its URL must name the host {endpoint}")),
        ];
        Self {
            request: request.into(),
            answer: format!("{} {code}{}", status.as_u16(), String::from_iter(details.into_iter().flatten())),
            is_transient: (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED)
                || matches!(status.as_u16(), 408 | 429)
                || TRANSIENT.contains(&&*code),
            retry_after: header(RETRY_AFTER.as_str()).and_then(retry_after),
            status: status.as_u16(),
            code,
            region,
        }
    }

    pub fn is_not_implemented(&self) -> bool {
        self.status == 501 || self.code == "NotImplemented"
    }

    /// `InvalidArgument` answers a version's id from another server, after a bucket was copied. It answers much else too.
    pub fn may_be_foreign_version(&self) -> bool {
        self.code == "InvalidArgument" || self.is_not_implemented()
    }

    pub fn is_missing(&self) -> bool {
        matches!(&*self.code, "NoSuchKey" | "NoSuchVersion")
    }
}

pub(super) fn fails_as<T>(outcome: &anyhow::Result<T>, test: impl Fn(&Failure) -> bool) -> bool {
    outcome.as_ref().is_err_and(|error| error.downcast_ref().is_some_and(test))
}

/// Reads seconds, or a date.
fn retry_after(value: &str) -> Option<Duration> {
    let until = || httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::now()).ok();
    value.trim().parse().ok().map(Duration::from_secs).or_else(until)
}
