//! Asks the OpenID provider for JSON, over HTTPS only. It follows no redirect and uses no proxy.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use http_body_util::{BodyExt, Limited};
use hyper::{Request, Uri, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::{net::TcpStream, task::JoinSet, time::timeout};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, RootCertStore,
        crypto::ring::default_provider,
        pki_types::{CertificateDer, pem::PemObject},
    },
};

/// Debian's file of the authorities that the system trusts.
const SYSTEM: &str = "/etc/ssl/certs/ca-certificates.crt";
const PATIENCE: Duration = Duration::from_secs(10);
/// Limits an answer: enough for a person in thousands of groups.
const MOST_BYTES: usize = 1 << 20;

pub(super) struct Client(TlsConnector);

impl Client {
    pub async fn new(authorities: Option<&Path>) -> Result<Self> {
        let file = authorities.unwrap_or(Path::new(SYSTEM));
        let pem = tokio::fs::read(file).await.with_context(|| format!("cannot read {}", file.display()))?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).map_while(Result::ok));
        let config =
            ClientConfig::builder_with_provider(Arc::new(default_provider())).with_safe_default_protocol_versions()?;
        Ok(Self(Arc::new(config.with_root_certificates(roots).with_no_client_auth()).into()))
    }

    /// Gets `url`, or posts `form` to it.
    pub async fn ask(&self, url: &str, authorization: Option<String>, form: Option<String>) -> Result<Value> {
        let answer = timeout(PATIENCE, self.exchange(url.parse()?, authorization, form)).await;
        answer.unwrap_or_else(|_| Err(anyhow!("no answer came in time"))).context(url.to_owned())
    }

    async fn exchange(&self, url: Uri, authorization: Option<String>, form: Option<String>) -> Result<Value> {
        let place =
            url.authority().filter(|_| url.scheme_str() == Some("https")).context("it must begin with https://")?;
        let host = place.host().trim_matches(['[', ']']);
        let tcp = TcpStream::connect((host, place.port_u16().unwrap_or(443))).await?;
        let tls = self.0.connect(host.to_owned().try_into()?, tcp).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(tls)).await?;
        // The connection ends with this function.
        let mut running = JoinSet::new();
        running.spawn(connection);
        let mut request = Request::get(url.path_and_query().map_or("/", |path| path.as_str()))
            .header(header::HOST, place.as_str())
            .header(header::USER_AGENT, "trefoil")
            .header(header::ACCEPT, "application/json");
        if let Some(authorization) = authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        if form.is_some() {
            request = request.method("POST").header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        let request = request.body(form.unwrap_or_default())?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, MOST_BYTES).collect().await.map_err(|error| anyhow!(error))?.to_bytes();
        let answer: Value = serde_json::from_slice(&body).with_context(|| format!("{} without JSON", head.status))?;
        ensure!(head.status.is_success(), "{}, {}", head.status, answer["error"]);
        Ok(answer)
    }
}
