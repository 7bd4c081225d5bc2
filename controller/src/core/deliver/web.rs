//! Webhooks as Standard Webhooks 1.0 has them, Alertmanager's API v2, and pings.

use std::{
    net::SocketAddr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, ensure};
use base64::prelude::*;
use model::{Notice, Receiver, ReceiverKind};
use reqwest::{
    StatusCode, Url,
    header::{CONTENT_TYPE, RETRY_AFTER},
};
use ring::hmac;
use serde_json::{Value, json};

use super::{Destination, Failure, Letter, Scope, chat, courier::REFUSAL_PAUSE};
use crate::core::https;

const JSON: &str = "application/json";
const ALERTS_PATH: &str = "/api/v2/alerts";

pub(crate) fn url(text: &str) -> Option<Url> {
    Url::parse(text.trim()).ok().filter(|url| ["http", "https"].contains(&url.scheme()))
}

pub(crate) fn signing_key(secret: &str) -> Option<hmac::Key> {
    let bytes = BASE64_STANDARD.decode(secret.trim_start_matches("whsec_")).ok().filter(|bytes| bytes.len() >= 24)?;
    Some(hmac::Key::new(hmac::HMAC_SHA256, &bytes))
}

pub(super) async fn send(
    receiver: &Receiver,
    to: &Destination,
    letter: &Letter<'_>,
    only_public: bool,
) -> Result<String, Failure> {
    let mut url = url(&to.url).context("its URL is not valid")?;
    let client = client(&url, to, only_public).await?;
    let post = |url: Url, content_type| client.post(url).header(CONTENT_TYPE, content_type);
    let request = match receiver.kind {
        ReceiverKind::Ping => client.get(url),
        ReceiverKind::Alertmanager => {
            url.set_path(&format!("{}{ALERTS_PATH}", url.path().trim_end_matches('/').trim_end_matches(ALERTS_PATH)));
            post(url, JSON).body(alerts(letter).to_string())
        }
        ReceiverKind::Webhook | ReceiverKind::Mail => {
            let body = chat::body(receiver.format.unwrap_or_else(|| chat::format_of(&url)), letter.message);
            let (content_type, body) = body.unwrap_or_else(|| (JSON, event(letter).to_string()));
            let (id, now) = (&letter.id, UNIX_EPOCH.elapsed()?.as_secs());
            let mut request = post(url, content_type).header("webhook-id", id).header("webhook-timestamp", now);
            if let Some(key) = signing_key(&to.secret) {
                let signature = hmac::sign(&key, format!("{id}.{now}.{body}").as_bytes());
                request = request.header("webhook-signature", format!("v1,{}", BASE64_STANDARD.encode(signature)));
            }
            request.body(body)
        }
    };
    let mut response = request.send().await.map_err(reqwest::Error::without_url)?;
    let status = response.status();
    if status.is_success() {
        return Ok(status.to_string());
    }
    let retry_after = response.headers().get(RETRY_AFTER).and_then(|it| requested_pause(it.to_str().ok()?));
    let is_about_body =
        [StatusCode::BAD_REQUEST, StatusCode::PAYLOAD_TOO_LARGE, StatusCode::UNPROCESSABLE_ENTITY].contains(&status);
    let scope = if is_about_body && receiver.kind != ReceiverKind::Ping {
        Scope::Message
    } else {
        Scope::Server { retry_after }
    };
    let answer = response.chunk().await.ok().flatten().unwrap_or_default();
    Err(Failure { scope, why: format!("{status} {}", String::from_utf8_lossy(&answer)) })
}

/// Reads `Retry-After`: seconds, or a date. An alert does not wait for longer than after a refusal.
fn requested_pause(text: &str) -> Option<Duration> {
    let seconds = text.trim().parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let pause = seconds.or_else(|| httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok())?;
    Some(pause.min(REFUSAL_PAUSE))
}

async fn client(url: &Url, to: &Destination, only_public: bool) -> Result<reqwest::Client> {
    let system = if url.scheme() == "https" { https::of_system().await? } else { Vec::new() };
    let builder = https::builder_with_pins(system, https::in_pem(&to.ca_pem))?;
    if !only_public {
        return Ok(if https::is_loopback(url) { builder.no_proxy() } else { builder }.build()?);
    }
    // The addresses that were checked are the ones that are called.
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let found: Vec<SocketAddr> = tokio::net::lookup_host((host, 0)).await?.collect();
    ensure!(
        found.iter().all(|it| api::public::is_public(it.ip())),
        "{host} is no public address, which a tenant's receiver needs"
    );
    Ok(builder.no_proxy().resolve_to_addrs(host, &found).build()?)
}

fn event(Letter { cloud, message, .. }: &Letter) -> Value {
    let one = |it: &Notice| json!({ "kind": it.kind, "id": it.subject(), "severity": it.severity(), "tenant": it.tenant, "what": it.what, "remedy": it.remedy, "procedure": model::alert::procedure(&it.kind) });
    let [firing, resolved] = [&message.firing, &message.resolved].map(|all| all.iter().map(one).collect::<Value>());
    json!({
        "type": format!("alerts.{}", message.status()),
        "timestamp": rfc3339(message.at),
        "text": chat::escaped(message),
        "data": { "cloud": cloud, "firing": firing, "resolved": resolved, "more": message.more },
    })
}

fn alerts(Letter { cloud, message, .. }: &Letter) -> Value {
    let one = |(it, has_ended): (&Notice, bool)| {
        // It tells the several problems of one host apart.
        let key = &blake3::hash(it.key().as_bytes()).to_hex()[..8];
        let mut alert = json!({
            "labels": { "alertname": it.kind, "id": it.subject(), "severity": it.severity(), "cloud": cloud, "key": key },
            "annotations": { "summary": it.what, "description": it.remedy, "procedure": model::alert::procedure(&it.kind) },
        });
        if !it.tenant.is_empty() {
            alert["labels"]["tenant"] = it.tenant.as_str().into();
        }
        if has_ended {
            (alert["startsAt"], alert["endsAt"]) = (rfc3339(it.at).into(), rfc3339(message.at).into());
        }
        alert
    };
    message.firing.iter().map(|it| (it, false)).chain(message.resolved.iter().map(|it| (it, true))).map(one).collect()
}

fn rfc3339(at: model::Timestamp) -> String {
    model::moment::moment_text(at.0).replace(' ', "T") + "Z"
}
