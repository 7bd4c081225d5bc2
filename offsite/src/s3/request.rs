//! Signs and repeats the requests that `object_store` lacks, and follows the region that the server names.

use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Result, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use hyper::Method;
use md5::{Digest, Md5};
use model::moment::moment_text;
use object_store::aws::AwsAuthorizer;
use tokio::time::{Instant, sleep};

use super::{
    BRIEF, Lock, S3,
    transport::{Rate, VERSION, lock},
};

/// Limits the pause that a server may ask for, so that a request ends within minutes.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(30);
/// Shorter pauses are not reported.
const NOTICEABLE: Duration = Duration::from_secs(1);

/// What the server's answers have shown. Clones of a bucket share it.
#[derive(Debug, Default)]
pub(super) struct Server {
    pub region: Mutex<String>,
    pub lacks_versions: AtomicBool,
    has_answered: AtomicBool,
}

impl Server {
    pub fn in_region(region: &str) -> Self {
        Self { region: Mutex::new(region.into()), ..Self::default() }
    }
}

#[derive(Default)]
pub(super) struct Request<'a> {
    pub method: Method,
    pub key: &'a str,
    pub version: &'a str,
    pub query: &'a [(&'a str, &'a str)],
    pub lock: Lock,
    pub rate: u64,
    pub body: Bytes,
}

impl S3 {
    /// Returns the region that requests are signed for: the given one, until the server names another.
    pub fn region(&self) -> String {
        lock(&self.server.region).clone()
    }

    /// Returns the version's id and the body.
    pub(super) async fn send(&self, request: Request<'_>) -> Result<(String, Bytes)> {
        ensure!(!self.is_read_only || request.method == Method::GET, "a practice restore writes nothing to the bucket");
        let has_versions = !self.server.lacks_versions.load(Relaxed);
        let mut url: reqwest::Url = format!("{}/{}", self.url, request.key).parse()?;
        let version = Some(("versionId", request.version)).filter(|it| has_versions && !it.1.is_empty());
        for (name, value) in request.query.iter().copied().chain(version) {
            url.query_pairs_mut().append_pair(name, value);
        }
        let (headers, keys) = (headers(&request).await?, self.store.credentials().get_credential().await?);
        let (began, mut retries, mut has_moved) = (Instant::now(), 0, false);
        loop {
            let head =
                hyper::Request::builder().method(&request.method).uri(url.as_str()).extension(Rate(request.rate));
            let head = headers.iter().fold(head, |head, (name, value)| head.header(*name, value));
            let (mut signed, region) = (head.body(request.body.clone().into())?, self.region());
            AwsAuthorizer::new(&keys, "s3", &region).with_sign_payload(false).try_authorize(&mut signed, None)?;
            let outcome = self.transport.send(signed).await;
            self.server.has_answered.fetch_or(!outcome.as_ref().is_err_and(|it| it.status == 0), Relaxed);
            let failure = match outcome {
                Ok((_, headers, body)) => {
                    let version = headers.get(VERSION).and_then(|it| it.to_str().ok()).filter(|_| has_versions);
                    return Ok((version.unwrap_or_default().into(), body));
                }
                Err(failure) => failure,
            };
            // Only the signature changes. No request follows a redirect to another host.
            if let Some(named) = failure.region.clone().filter(|it| !has_moved && *it != region) {
                (*lock(&self.server.region), has_moved) = (named, true);
                continue;
            }
            // A mistyped URL must not take minutes to fail.
            let limits = if self.server.has_answered.load(Relaxed) { &self.retry } else { &BRIEF };
            let pause = self.pause(retries).max(failure.retry_after.unwrap_or_default().min(MAX_RETRY_AFTER));
            if !failure.is_transient || retries >= limits.max_retries || began.elapsed() + pause > limits.retry_timeout
            {
                return Err(failure.into());
            }
            if let Some(report) = self.report_retry.filter(|_| pause >= NOTICEABLE) {
                report(&format!("{failure}; trying again in {} s", pause.as_secs()));
            }
            sleep(pause).await;
            retries += 1;
        }
    }

    /// Doubles with each retry. Up to half of it is added at random, so that parallel requests do not return together.
    fn pause(&self, retries: usize) -> Duration {
        let backoff = &self.retry.backoff;
        let pause = backoff.max_backoff.min(backoff.init_backoff * (1 << retries.min(16)));
        pause + pause * (RandomState::new().hash_one(retries) % 500) as u32 / 1000
    }
}

async fn headers(request: &Request<'_>) -> Result<Vec<(&'static str, String)>> {
    let mut headers = Vec::new();
    if request.method == Method::PUT {
        // Amazon demands a checksum with a lock.
        let body = request.body.clone();
        let sum = tokio::task::spawn_blocking(move || BASE64_STANDARD.encode(Md5::digest(body))).await?;
        headers.extend([("content-md5", sum), ("content-length", request.body.len().to_string())]);
    }
    if request.lock > 0 {
        headers.extend([
            ("x-amz-object-lock-mode", "COMPLIANCE".into()),
            ("x-amz-object-lock-retain-until-date", date(request.lock)),
        ]);
    }
    Ok(headers)
}

/// Rounds up to a whole second.
pub(super) fn date(millis: u64) -> String {
    moment_text(millis + 999).replace(' ', "T") + "Z"
}
