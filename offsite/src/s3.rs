//! Objects in an S3-compatible bucket. `object_store` signs the requests and repeats those that fail (ADR 0070).

use std::{env, ops::Range, path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use bytes::Bytes;
use object_store::{
    Attribute, Attributes, BackoffConfig, ObjectStore, ObjectStoreExt, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AwsCredentialProvider},
    list::{PaginatedListOptions, PaginatedListStore},
};

use failure::Failure;
use netrc::Netrc;
use request::Server;
use transport::{Transport, Variables};

mod authorities;
mod failure;
mod list;
mod netrc;
#[cfg(test)]
mod provider_tests;
mod request;
#[cfg(test)]
mod tests;
mod transport;
mod versions;
mod xml;

pub use authorities::tls;
pub use list::Version;
pub use versions::Lock;

const FORMS: &str = "must be https://HOST/BUCKET or https://BUCKET.HOST, without keys or a folder";
/// Limits an object: it is held in memory, and sent by one request.
pub const OBJECT_BYTES: u64 = 16 << 20;
/// Retries while somebody waits who may have another source: a few seconds of pauses.
const BRIEF: RetryConfig = RetryConfig { backoff: BACKOFF, max_retries: 5, retry_timeout: Duration::from_secs(20) };
/// Retries of background work, which begins again at its first object when it fails: about a minute of pauses. No time limit,
/// because one attempt takes minutes on a slow link.
const LONG: RetryConfig = RetryConfig { backoff: BACKOFF, max_retries: 15, retry_timeout: Duration::MAX };
const BACKOFF: BackoffConfig =
    BackoffConfig { init_backoff: Duration::from_millis(100), max_backoff: Duration::from_secs(15), base: 3.0 };

/// A bucket, and the access to it.
#[derive(Clone, Debug)]
pub struct S3 {
    pub url: String,
    store: AmazonS3,
    patient: AmazonS3,
    transport: Transport,
    server: Arc<Server>,
    is_read_only: bool,
    report_retry: Option<fn(&str)>,
    /// Of the requests that the library cannot make.
    retry: RetryConfig,
}

impl S3 {
    /// `credentials`: a netrc file with the access key as its login, and the secret key as its password.
    ///
    /// # Errors
    /// When the URL is not one of a bucket, or the file is missing.
    pub fn new(url: &str, region: String, credentials: PathBuf) -> Result<Self> {
        Self::with_keys(url, &region, credentials, variables())
    }

    /// Takes the keys of the host's role from the instance metadata service (IMDSv2) at `service`. No address is a default.
    ///
    /// # Errors
    /// When a URL is not of its kind.
    pub fn with_role(url: &str, region: &str, service: &str) -> Result<Self> {
        let url = checked(url)?;
        let is_http = |service: &reqwest::Url| matches!(service.scheme(), "http" | "https");
        let parsed = service.parse().ok().filter(is_http);
        let Some(service): Option<reqwest::Url> = parsed else {
            anyhow::bail!("--image-bucket-role-service is '{service}', but must be http://HOST")
        };
        // Without variables, so that the keys do not pass a proxy.
        let asker = builder(Transport::new(&service, Variables::new()), BRIEF);
        let asker = asker.with_metadata_endpoint(service.as_str().trim_end_matches('/')).build()?;
        Self::with(url, region, asker.credentials().clone(), variables())
    }

    fn with_keys(url: &str, region: &str, file: PathBuf, variables: Variables) -> Result<Self> {
        let url = checked(url)?;
        ensure!(file.is_file(), "{} is missing, but must say: {}", file.display(), netrc::FORM);
        let host = url.1.host_str().unwrap_or_default().trim_matches(['[', ']']).into();
        Self::with(url, region, Arc::new(Netrc { file, host }), variables)
    }

    /// Takes the keys from the text of a netrc file.
    ///
    /// # Errors
    /// When the URL is not one of a bucket, or the text has no keys for it.
    pub fn with_netrc(url: &str, region: &str, text: &str) -> Result<Self> {
        let url = checked(url.trim()).map_err(|_| anyhow::anyhow!("the URL {FORMS}"))?;
        let keys = netrc::credential(text, url.1.host_str().unwrap_or_default().trim_matches(['[', ']']));
        let keys = keys.map_err(|why| anyhow::anyhow!("the file of keys {why}"))?;
        Self::with(url, region, Arc::new(object_store::StaticCredentialProvider::new(keys)), variables())
    }

    fn with(
        url: (&str, reqwest::Url),
        region: &str,
        keys: AwsCredentialProvider,
        variables: Variables,
    ) -> Result<Self> {
        let transport = Transport::new(&url.1, variables);
        Self::build(url, region, keys, transport, BACKOFF)
    }

    /// Returns the same bucket for tests, which do not wait between retries.
    ///
    /// # Errors
    /// None that making it did not have.
    pub fn without_pauses(self) -> Result<Self> {
        let backoff =
            BackoffConfig { init_backoff: Duration::from_millis(1), max_backoff: Duration::from_millis(5), ..BACKOFF };
        Self::build(checked(&self.url)?, &self.region(), self.store.credentials().clone(), self.transport, backoff)
    }

    fn build(
        (text, url): (&str, reqwest::Url),
        region: &str,
        keys: AwsCredentialProvider,
        transport: Transport,
        backoff: BackoffConfig,
    ) -> Result<Self> {
        let store = |retry| {
            builder(transport.clone(), RetryConfig { backoff: backoff.clone(), ..retry })
                // Always given: a builder without credentials asks a metadata address.
                .with_credentials(keys.clone())
                .with_region(region)
                // The URL names the bucket already, in its host or in its path.
                .with_endpoint(url.as_str().trim_end_matches('/'))
                .with_virtual_hosted_style_request(true)
                // Images are verified by their digests.
                .with_unsigned_payload(true)
                // Not every server has it.
                .with_disable_bulk_delete(true)
                .build()
        };
        Ok(Self {
            url: text.into(),
            store: store(BRIEF)?,
            patient: store(LONG)?,
            transport,
            server: Arc::new(Server::in_region(region)),
            is_read_only: false,
            report_retry: None,
            retry: RetryConfig { backoff, ..BRIEF },
        })
    }

    /// Returns the same bucket for work that nobody waits for: a request is repeated for longer.
    pub fn patient(&self) -> Self {
        Self {
            store: self.patient.clone(),
            retry: RetryConfig { backoff: self.retry.backoff.clone(), ..LONG },
            ..self.clone()
        }
    }

    /// Returns the same bucket, which tells `report` of each long pause before a retry.
    pub fn reporting_retries(self, report: fn(&str)) -> Self {
        Self { report_retry: Some(report), ..self }
    }

    /// Returns the same bucket, in which no version can be written, locked or deleted.
    pub(crate) fn read_only(self) -> Self {
        Self { is_read_only: true, ..self }
    }

    /// Returns the object; `None` when the server says that it does not exist.
    pub async fn get(&self, key: &str) -> Result<Option<Bytes>> {
        found(async { self.store.get(&key.into()).await?.bytes().await }.await)
    }

    /// Returns a range of the object, as `get` returns all of it.
    pub async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        found(self.store.get_range(&key.into(), range).await)
    }

    pub async fn put(&self, key: &str, bytes: Bytes) -> Result<()> {
        let kind = Attributes::from_iter([(Attribute::ContentType, "application/octet-stream")]);
        self.store.put_opts(&key.into(), bytes.into(), kind.into()).await.map(drop).map_err(plain)
    }

    pub async fn delete(&self, key: &str) -> Result<()> {
        found(self.store.delete(&key.into()).await).map(drop)
    }

    /// Lists the names of the first 1,000 folders in a top-level folder.
    pub async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        let options = PaginatedListOptions { delimiter: Some("/".into()), ..Default::default() };
        let page = found(self.store.list_paginated(Some(&format!("{folder}/")), options).await)?;
        let folders = page.map(|page| page.result.common_prefixes).unwrap_or_default();
        Ok(folders.iter().filter_map(|folder| folder.filename().map(Into::into)).collect())
    }
}

/// Returns whether the server knows the keys, and refuses them this request.
pub fn is_denied(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Failure>().is_some_and(|failure| failure.code == "AccessDenied")
}

/// Returns the URL as the operator wrote it, and parsed.
fn checked(url: &str) -> Result<(&str, reqwest::Url)> {
    // The text itself is checked, because it is used as written, and `Url` hides spaces, dots and an empty login.
    let rest = url.strip_prefix("https://").or(url.strip_prefix("http://")).unwrap_or_default().trim_end_matches('/');
    let fits = !rest.is_empty() && !rest.contains(['@', '?', '#', ' ']) && rest.matches('/').count() <= 1;
    let is_uri = |url: &reqwest::Url| url.as_str().parse::<hyper::Uri>().is_ok();
    match url.parse().ok().filter(is_uri) {
        Some(parsed) if fits => Ok((url.trim_end_matches('/'), parsed)),
        _ => {
            anyhow::bail!("--image-bucket {FORMS}")
        }
    }
}

fn variables() -> Variables {
    env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?))).collect()
}

fn builder(transport: Transport, retry: RetryConfig) -> AmazonS3Builder {
    // The builder demands a name, and does not use it beside an endpoint.
    AmazonS3Builder::new().with_bucket_name("images").with_http_connector(transport).with_retry(retry)
}

/// Only `NoSuchKey` means a missing object. A 404 may also be that of a missing bucket, or of a proxy.
fn found<T>(outcome: object_store::Result<T>) -> Result<Option<T>> {
    match outcome.map_err(plain) {
        Err(error) if error.downcast_ref::<Failure>().is_some_and(|failure| failure.code == "NoSuchKey") => Ok(None),
        other => other.map(Some),
    }
}

/// Takes the cause out of the library's errors, each of which repeats its source.
fn plain(error: object_store::Error) -> anyhow::Error {
    let error = anyhow::Error::from(error);
    match error.chain().find_map(|cause| cause.downcast_ref::<Failure>()) {
        Some(failure) => failure.clone().into(),
        None => anyhow::anyhow!("{}", error.root_cause()),
    }
}
