//! Objects in an S3-compatible bucket. `curl` signs and sends the requests, and trusts the host's certificate authorities.

use std::{path::PathBuf, process::Stdio};

use anyhow::{Context, Result, bail, ensure};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    process::Command,
};

/// Limits an object: it is held in memory, and sent by one request.
pub(super) const OBJECT_BYTES: u64 = 16 << 20;
/// Gives up a server that does not connect in 5 s, or moves less than 16 KiB a second for 20 s.
const LIMITS: [&str; 6] = ["--connect-timeout", "5", "--speed-limit", "16384", "--speed-time", "20"];

/// A bucket, and the access to it.
#[derive(Clone, Debug)]
pub struct S3 {
    pub(super) url: String,
    region: String,
    credentials: PathBuf,
}

impl S3 {
    /// `credentials`: a netrc file with the access key as its login, and the secret key as its password.
    ///
    /// # Errors
    /// When the URL is not one of a bucket, or the file is missing.
    pub fn new(url: &str, region: String, credentials: PathBuf) -> Result<Self> {
        let rest =
            url.strip_prefix("https://").or(url.strip_prefix("http://")).unwrap_or_default().trim_end_matches('/');
        ensure!(
            !rest.is_empty() && !rest.contains(['@', '?', '#', ' ']) && rest.matches('/').count() <= 1,
            "--image-bucket must be https://HOST/BUCKET or https://BUCKET.HOST, without keys or a folder"
        );
        ensure!(
            credentials.is_file(),
            "{} is missing, but must say: default login ACCESS-KEY password SECRET-KEY",
            credentials.display()
        );
        Ok(Self { url: url.trim_end_matches('/').into(), region, credentials })
    }

    /// Returns the object; `None` when the server says that it does not exist.
    pub(super) async fn get(&self, key: &str) -> Result<Option<Vec<u8>>> {
        self.request("GET", key, &[]).await
    }

    pub(super) async fn put(&self, key: &str, bytes: &[u8]) -> Result<()> {
        self.request("PUT", key, bytes).await.map(drop)
    }

    pub(super) async fn delete(&self, key: &str) -> Result<()> {
        self.request("DELETE", key, &[]).await.map(drop)
    }

    /// Lists the names of the first 1,000 folders in a top-level folder.
    pub(super) async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        // The query is sorted and encoded already: older versions of curl sign it as it stands.
        let xml = self.get(&format!("?delimiter=%2F&list-type=2&prefix={folder}%2F")).await?.unwrap_or_default();
        let name = |prefix: &str| Some(prefix.strip_suffix('/')?.split_once('/')?.1.to_owned());
        Ok(texts(&String::from_utf8_lossy(&xml), "<Prefix>").filter_map(name).collect())
    }

    async fn request(&self, method: &str, key: &str, body: &[u8]) -> Result<Option<Vec<u8>>> {
        let url = format!("{}/{key}", self.url);
        let mut curl = Command::new("curl");
        curl.args(["--disable", "--silent", "--show-error", "--globoff", "--write-out", "%{http_code}"]).args(LIMITS);
        curl.args(["--aws-sigv4", &format!("aws:amz:{}:s3", self.region), "--netrc-file"]).arg(&self.credentials);
        // Images are verified by their digests.
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--request", method, "--url", &url]);
        if !body.is_empty() {
            curl.args(["--header", "content-type: application/octet-stream", "--data-binary", "@-"]);
        }
        curl.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = curl.spawn().context("cannot run curl")?;
        // Curl reads all of its input before it writes anything.
        child.stdin.take().context("no pipe to curl")?.write_all(body).await?;
        let mut reply = Vec::new();
        child.stdout.take().context("no pipe from curl")?.take(2 * OBJECT_BYTES).read_to_end(&mut reply).await?;
        let ended = child.wait_with_output().await?;
        ensure!(ended.status.success(), "{method} {url}: {}", String::from_utf8_lossy(&ended.stderr).trim());
        let status = reply.split_off(reply.len().saturating_sub(3));
        if status.starts_with(b"2") {
            return Ok(Some(reply));
        }
        let xml = String::from_utf8_lossy(&reply);
        match texts(&xml, "<Code>").next().unwrap_or_default() {
            "NoSuchKey" => Ok(None),
            code => bail!("{method} {url}: {} {code:.80}", String::from_utf8_lossy(&status)),
        }
    }
}

/// Iterates over the texts of the elements that open with this tag.
fn texts<'a>(xml: &'a str, tag: &'a str) -> impl Iterator<Item = &'a str> {
    xml.split(tag).skip(1).filter_map(|rest| rest.split('<').next())
}
