//! Webhooks as Standard Webhooks 1.0 has them, Alertmanager's API v2, and pings.

use std::{net::SocketAddr, time::UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use base64::prelude::*;
use model::{Notice, ReceiverKind};
use reqwest::{Url, header::CONTENT_TYPE};
use ring::hmac;
use serde_json::{Value, json};

use super::{Destination, Letter};
use crate::core::https;

const ALERTS_PATH: &str = "/api/v2/alerts";

pub(crate) fn url(text: &str) -> Option<Url> {
    Url::parse(text.trim()).ok().filter(|url| ["http", "https"].contains(&url.scheme()))
}

pub(crate) fn signing_key(secret: &str) -> Option<hmac::Key> {
    let bytes = BASE64_STANDARD.decode(secret.trim_start_matches("whsec_")).ok().filter(|bytes| bytes.len() >= 24)?;
    Some(hmac::Key::new(hmac::HMAC_SHA256, &bytes))
}

pub(super) async fn send(
    kind: ReceiverKind,
    to: &Destination,
    letter: &Letter<'_>,
    only_public: bool,
) -> Result<String> {
    let mut url = url(&to.url).context("its URL is not valid")?;
    let client = client(&url, to, only_public).await?;
    let post = |url| client.post::<Url>(url).header(CONTENT_TYPE, "application/json");
    let request = match kind {
        ReceiverKind::Ping => client.get(url),
        ReceiverKind::Alertmanager => {
            url.set_path(&format!("{}{ALERTS_PATH}", url.path().trim_end_matches('/').trim_end_matches(ALERTS_PATH)));
            post(url).body(alerts(letter).to_string())
        }
        ReceiverKind::Webhook | ReceiverKind::Mail => {
            let (body, id, now) = (event(letter).to_string(), &letter.id, UNIX_EPOCH.elapsed()?.as_secs());
            let mut request = post(url).header("webhook-id", id).header("webhook-timestamp", now);
            if let Some(key) = signing_key(&to.secret) {
                let signature = hmac::sign(&key, format!("{id}.{now}.{body}").as_bytes());
                request = request.header("webhook-signature", format!("v1,{}", BASE64_STANDARD.encode(signature)));
            }
            request.body(body)
        }
    };
    let mut response = request.send().await.map_err(reqwest::Error::without_url)?;
    let status = response.status();
    ensure!(
        status.is_success(),
        "{status} {}",
        String::from_utf8_lossy(&response.chunk().await.ok().flatten().unwrap_or_default())
    );
    Ok(status.to_string())
}

async fn client(url: &Url, to: &Destination, only_public: bool) -> Result<reqwest::Client> {
    let system = if url.scheme() == "https" { https::of_system().await? } else { Vec::new() };
    let builder = https::builder([system, https::in_pem(&to.ca_pem)].concat())?;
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

fn severity(notice: &Notice) -> &'static str {
    if notice.is_critical() { "critical" } else { "warning" }
}

fn event(Letter { cloud, message, .. }: &Letter) -> Value {
    let one = |it: &Notice| json!({ "kind": it.kind, "id": it.subject(), "severity": severity(it), "what": it.what, "remedy": it.remedy });
    let [firing, resolved] = [&message.firing, &message.resolved].map(|all| all.iter().map(one).collect::<Value>());
    // Chats read `<…>` as links and mentions.
    let text = format!("{}\n\n{}", message.title(), message.text()).replace('&', "&amp;").replace('<', "&lt;");
    json!({
        "type": format!("alerts.{}", message.status()),
        "timestamp": rfc3339(message.at),
        "text": text,
        "data": { "cloud": cloud, "firing": firing, "resolved": resolved, "more": message.more },
    })
}

fn alerts(Letter { cloud, message, .. }: &Letter) -> Value {
    let one = |(it, has_ended): (&Notice, bool)| {
        // It tells the several problems of one host apart.
        let key = &blake3::hash(it.key().as_bytes()).to_hex()[..8];
        let mut alert = json!({
            "labels": { "alertname": it.kind, "id": it.subject(), "severity": severity(it), "cloud": cloud, "key": key },
            "annotations": { "summary": it.what, "description": it.remedy },
        });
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
