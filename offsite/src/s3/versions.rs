//! Versions of objects and their locks. `object_store` lacks these requests, and only signs them here.
//!
//! A lock protects a version, not a name: a locked object can still be overwritten, or hidden by a delete marker.

use anyhow::{Context, Result};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use hyper::Method;
use md5::{Digest, Md5};
use model::moment::{moment, moment_text};
use object_store::{
    aws::AwsAuthorizer,
    client::{HttpErrorKind, HttpService},
};
use tokio::time::{Instant, sleep};

use super::{
    S3,
    transport::{Failure, Rate, VERSION},
};

/// The end of a lock in compliance mode, in Unix milliseconds; 0: no lock.
pub type Lock = u64;

#[derive(Clone, Debug, Default)]
pub struct Version {
    pub key: String,
    /// Empty in a bucket without versions.
    pub id: String,
    /// 0 for a delete marker.
    pub bytes: u64,
    /// By the server's clock, which the site's keys cannot set.
    pub written_millis: u64,
}

#[derive(Default)]
struct Request<'a> {
    method: Method,
    key: &'a str,
    version: &'a str,
    query: &'a [(&'a str, &'a str)],
    lock: Lock,
    rate: u64,
    body: Bytes,
}

impl S3 {
    /// Returns the new version's id. `rate`: bytes a second, or 0.
    pub async fn put_version(&self, key: &str, body: Bytes, lock: Lock, rate: u64) -> Result<String> {
        Ok(self.send(Request { method: Method::PUT, key, body, lock, rate, ..Request::default() }).await?.0)
    }

    /// Returns `None` if the server knows no such version. An empty id asks for the present one.
    pub async fn get_version(&self, key: &str, version: &str) -> Result<Option<Bytes>> {
        Ok(found(self.send(Request { key, version, ..Request::default() }).await)?.map(|answer| answer.1))
    }

    pub async fn delete_version(&self, key: &str, version: &str) -> Result<()> {
        found(self.send(Request { method: Method::DELETE, key, version, ..Request::default() }).await).map(drop)
    }

    /// Makes a lock last at least this long. Returns false if the version is not there.
    pub async fn extend_lock(&self, key: &str, version: &str, until: Lock) -> Result<bool> {
        let body = format!(
            "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>COMPLIANCE</Mode><RetainUntilDate>{}</RetainUntilDate></Retention>",
            date(until)
        );
        let request = Request {
            method: Method::PUT,
            key,
            version,
            query: &[("retention", "")],
            body: body.into(),
            ..Request::default()
        };
        match found(self.send(request).await) {
            // No lock can be shortened.
            Err(_) if self.lock_of(key, version).await.is_ok_and(|present| present >= until) => Ok(true),
            other => Ok(other?.is_some()),
        }
    }

    pub async fn lock_of(&self, key: &str, version: &str) -> Result<Lock> {
        let (_, xml) = self.send(Request { key, version, query: &[("retention", "")], ..Request::default() }).await?;
        Ok(millis(&text(&String::from_utf8_lossy(&xml), "RetainUntilDate")))
    }

    /// Visits all versions and delete markers under a prefix. Of one key, the newest version comes first.
    pub async fn visit_versions(&self, prefix: &str, mut visit: impl FnMut(Version)) -> Result<()> {
        let mut after = [String::new(), String::new()];
        loop {
            let mut query = vec![("versions", ""), ("prefix", prefix)];
            query.extend(
                [("key-marker", &*after[0]), ("version-id-marker", &*after[1])]
                    .into_iter()
                    .filter(|it| !it.1.is_empty()),
            );
            let (_, xml) = self.send(Request { query: &query, ..Request::default() }).await?;
            let xml = String::from_utf8_lossy(&xml);
            anyhow::ensure!(
                xml.contains("</ListVersionsResult>"),
                "{} does not list versions as an S3 bucket does",
                self.url
            );
            for it in elements(&xml, "Version").chain(elements(&xml, "DeleteMarker")) {
                let (bytes, written_millis) =
                    (text(it, "Size").parse().unwrap_or(0), millis(&text(it, "LastModified")));
                let key = text(it, "Key");
                // Other names are not ours, and could lead out of their folder.
                if !key.contains("..") && key.bytes().all(|it| it.is_ascii_alphanumeric() || b"/-.".contains(&it)) {
                    visit(Version { key, id: text(it, "VersionId"), bytes, written_millis });
                }
            }
            let next = ["NextKeyMarker", "NextVersionIdMarker"].map(|name| text(&xml, name));
            if text(&xml, "IsTruncated") != "true" {
                return Ok(());
            }
            anyhow::ensure!(next != after, "{} lists the same page again", self.url);
            after = next;
        }
    }

    pub async fn versions(&self, prefix: &str) -> Result<Vec<Version>> {
        let mut all = Vec::new();
        self.visit_versions(prefix, |version| all.push(version)).await?;
        Ok(all)
    }

    /// Returns the version's id and the body.
    async fn send(&self, request: Request<'_>) -> Result<(String, Bytes)> {
        let mut url: reqwest::Url = format!("{}/{}", self.url, request.key).parse()?;
        for (name, value) in request
            .query
            .iter()
            .copied()
            .chain([("versionId", request.version)].into_iter().filter(|it| !it.1.is_empty()))
        {
            url.query_pairs_mut().append_pair(name, value);
        }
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
        let keys = self.store.credentials().get_credential().await?;
        let (began, mut pause, mut retries) = (Instant::now(), self.retry.backoff.init_backoff, self.retry.max_retries);
        loop {
            let head =
                hyper::Request::builder().method(&request.method).uri(url.as_str()).extension(Rate(request.rate));
            let mut signed = headers
                .iter()
                .fold(head, |head, (name, value)| head.header(*name, value))
                .body(request.body.clone().into())?;
            AwsAuthorizer::new(&keys, "s3", &self.region).with_sign_payload(false).try_authorize(&mut signed, None)?;
            match self.transport.call(signed).await {
                Ok(answer) => {
                    let version =
                        answer.headers().get(VERSION).and_then(|it| it.to_str().ok()).unwrap_or_default().into();
                    return Ok((version, answer.into_body().bytes().await?));
                }
                Err(error)
                    if error.kind() == HttpErrorKind::Request
                        && retries > 0
                        && began.elapsed() < self.retry.retry_timeout =>
                {
                    sleep(pause).await;
                    (pause, retries) = (self.retry.backoff.max_backoff.min(pause * 2), retries - 1);
                }
                Err(error) => {
                    let failure = std::error::Error::source(&error).and_then(|cause| cause.downcast_ref::<Failure>());
                    return Err(failure.context("a request has failed")?.clone().into());
                }
            }
        }
    }
}

/// `InvalidArgument` answers a version's id from another server, after a bucket was copied.
fn found<T>(outcome: Result<T>) -> Result<Option<T>> {
    let is_missing = |failure: &Failure| matches!(&*failure.code, "NoSuchKey" | "NoSuchVersion" | "InvalidArgument");
    match outcome {
        Err(error) if error.downcast_ref().is_some_and(is_missing) => Ok(None),
        other => other.map(Some),
    }
}

fn date(millis: u64) -> String {
    moment_text(millis + 999).replace(' ', "T") + "Z"
}

fn millis(date: &str) -> u64 {
    date.get(..19).and_then(|seconds| moment(&seconds.replace('T', " ")).ok()).unwrap_or(0)
}

/// Iterates over the contents of the elements of this name. In S3's answers they have no attributes, and do not nest.
fn elements<'a>(mut xml: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    let (start, end) = (format!("<{name}>"), format!("</{name}>"));
    std::iter::from_fn(move || {
        let (content, rest) = xml.split_once(&start)?.1.split_once(&end)?;
        xml = rest;
        Some(content)
    })
}

fn text(xml: &str, name: &str) -> String {
    elements(xml, name).next().and_then(|it| quick_xml::escape::unescape(it).ok()).unwrap_or_default().into()
}
