//! Sends one request for `object_store`: chooses the proxy, bounds size and time, and says which failures are worth a retry.
//!
//! The library's own client limits a request's whole time, which no value fits on both fast and slow links, and it reads answers
//! of any size. Every request here may be repeated, so every broken connection is retried.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    net::IpAddr,
    path::Path,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Result, ensure};
use api::transfer_budget::TransferBudget;
use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::BodyExt;
use hyper::{
    HeaderMap, Method, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, HeaderValue},
};
use object_store::{
    ClientOptions,
    client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService},
};
use reqwest::{Body, Client, NoProxy, Proxy, Url, redirect::Policy};
use tokio::{sync::mpsc, task::spawn_blocking};

use super::{OBJECT_BYTES, authorities, failure::Failure};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Gives up a server that moves less than 16 KiB a second for this long. At that rate the client's buffer takes 25 s to empty.
const STALL: Duration = Duration::from_secs(30);
/// Bytes of a request between two notes of its progress.
const STEP_BYTES: usize = 64 << 10;

pub(super) const VERSION: &str = "x-amz-version-id";

/// An extension of a request that limits its bytes a second; 0: no limit.
#[derive(Clone, Copy, Default)]
pub(super) struct Rate(pub u64);

/// The process's environment.
pub(super) type Variables = BTreeMap<String, String>;

#[derive(Clone)]
pub(super) struct Transport {
    proxy: Option<String>,
    no_proxy: Option<String>,
    more_authorities: Option<String>,
    /// Made anew after a failure to connect, so that a new authority needs no restart.
    client: Arc<Mutex<Option<Client>>>,
}

impl Transport {
    /// Takes the proxy for this server from the variables that curl reads, in its order. Loopback has none.
    pub fn new(server: &Url, variables: Variables) -> Self {
        let first = |names: &[&str]| names.iter().find_map(|name| variables.get(*name).filter(|it| !it.is_empty()));
        let own: &[&str] = if server.scheme() == "https" { &["https_proxy", "HTTPS_PROXY"] } else { &["http_proxy"] };
        let host = server.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback());
        Self {
            proxy: first(own).or(first(&["all_proxy", "ALL_PROXY"])).filter(|_| !is_loopback).cloned(),
            no_proxy: first(&["no_proxy", "NO_PROXY"]).cloned(),
            more_authorities: first(&["CURL_CA_BUNDLE"]).cloned(),
            client: Arc::default(),
        }
    }

    async fn client(&self) -> Result<Client> {
        if let Some(client) = lock(&self.client).clone() {
            return Ok(client);
        }
        let more = self.more_authorities.clone();
        let tls = spawn_blocking(move || authorities::tls(more.as_deref().map(Path::new))).await??;
        let mut builder = Client::builder().tls_backend_preconfigured(tls).user_agent("trefoil").no_proxy();
        if let Some(proxy) = &self.proxy {
            builder =
                builder.proxy(Proxy::all(proxy)?.no_proxy(self.no_proxy.as_deref().and_then(NoProxy::from_string)));
        }
        let client = builder.connect_timeout(CONNECT_TIMEOUT).redirect(Policy::none()).build()?;
        Ok(lock(&self.client).insert(client).clone())
    }

    /// Returns the status, the headers and the body of a request that has succeeded.
    pub async fn send(&self, request: HttpRequest) -> Result<(StatusCode, HeaderMap, Bytes), Failure> {
        let (what, is_read) = (format!("{} {}", request.method(), request.uri()), request.method() == Method::GET);
        let (status, headers, body) = self.exchange(request).await.map_err(|it| Failure::unanswered(&what, &it))?;
        // A server that has sent 200 before it fails can say so only in the body.
        let has_failed = !status.is_success() || (!is_read && String::from_utf8_lossy(&body).contains("<Error>"));
        match has_failed {
            true => Err(Failure::refused(&what, status, &headers, &String::from_utf8_lossy(&body))),
            false => Ok((status, headers, body.into())),
        }
    }

    async fn exchange(&self, request: HttpRequest) -> Result<(StatusCode, HeaderMap, Vec<u8>)> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let mut request = self.client().await?.request(head.method, head.uri.to_string()).headers(head.headers);
        let (moved, mut progress) = mpsc::unbounded_channel();
        if !body.is_empty() {
            let (Rate(rate), began) = (head.extensions.get().copied().unwrap_or_default(), tokio::time::Instant::now());
            let steps = stream::iter((0..body.len()).step_by(STEP_BYTES)).then(move |at| {
                moved.send(()).ok();
                let step = body.slice(at..body.len().min(at + STEP_BYTES));
                async move {
                    if let Some(millis) = (1000 * (at + step.len()) as u64).checked_div(rate) {
                        tokio::time::sleep_until(began + Duration::from_millis(millis)).await;
                    }
                    Ok::<_, Infallible>(step)
                }
            });
            request = request.body(Body::wrap_stream(steps));
        }
        let (mut budget, mut sent) = (TransferBudget::of(STALL), pin!(request.send()));
        let slow = |_| anyhow::anyhow!("the server moved less than 16 KiB a second for {} seconds", STALL.as_secs());
        let mut response = loop {
            let next = async {
                tokio::select! { answer = &mut sent => Some(answer), Some(()) = progress.recv() => None }
            };
            match budget.wait(next).await.map_err(slow)? {
                Some(Err(error)) => {
                    lock(&self.client).take_if(|_| error.is_connect());
                    return Err(error.without_url().into());
                }
                Some(Ok(response)) => break response,
                None => budget.moved(STEP_BYTES),
            }
        };
        let mut bytes = Vec::with_capacity(response.content_length().unwrap_or(0).min(OBJECT_BYTES) as usize);
        while let Some(chunk) = budget.wait(response.chunk()).await.map_err(slow)?? {
            budget.moved(chunk.len());
            bytes.extend_from_slice(&chunk);
            ensure!(bytes.len() as u64 <= 2 * OBJECT_BYTES, "the answer is larger than any object");
        }
        Ok((response.status(), response.headers().clone(), bytes))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (status, mut headers, body) = self.send(request).await.map_err(|failure| {
            // The library repeats the first kind with any method, and the second never.
            HttpError::new(if failure.is_transient { HttpErrorKind::Request } else { HttpErrorKind::Unknown }, failure)
        })?;
        // The library demands these two headers, which not every server or proxy sends. Nothing here uses the tag.
        let length = body.len();
        let mut response = HttpResponse::new(body.into());
        response.headers_mut().extend([(CONTENT_LENGTH, length.into()), (ETAG, HeaderValue::from_static("\"\""))]);
        if let Some(version) = headers.remove(VERSION) {
            response.headers_mut().insert(VERSION, version);
        }
        if let Some(range) = headers.remove(CONTENT_RANGE) {
            *response.status_mut() = status;
            response.headers_mut().insert(CONTENT_RANGE, range);
        }
        Ok(response)
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

/// Leaves out the proxy, whose URL may hold a password.
impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
