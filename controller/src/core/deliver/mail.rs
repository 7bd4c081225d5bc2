//! Mail, by SMTP.

use anyhow::{Context, Result, bail, ensure};
use lettre::{
    AsyncSmtpTransport, AsyncTransport, Tokio1Executor,
    message::header::{ContentType, HeaderName, HeaderValue},
    transport::smtp::client::{Certificate, Tls, TlsParameters},
};
use percent_encoding::percent_decode_str;
use reqwest::Url;

use super::{Destination, Letter};

/// Prepares the connection to a destination's server, and so checks its URL.
pub(crate) fn transport(to: &Destination) -> Result<AsyncSmtpTransport<Tokio1Executor>> {
    const FORMS: &str = "smtp must be smtps://USER@HOST, smtp://USER@HOST or smtp://HOST?tls=none";
    let url = Url::parse(&to.url).context(FORMS)?;
    ensure!(url.password().is_none(), "smtp must have no password in it: give that by itself");
    let host = url.host_str().context(FORMS)?.trim_matches(['[', ']']);
    let mut trust = TlsParameters::builder(host.into());
    if !to.ca_pem.is_empty() {
        trust = trust.add_root_certificate(Certificate::from_pem(to.ca_pem.as_bytes())?);
    }
    let (tls, port) = match (url.scheme(), url.query()) {
        ("smtps", None) => (Tls::Wrapper(trust.build()?), 465),
        ("smtp", None) => (Tls::Required(trust.build()?), 587),
        ("smtp", Some("tls=none")) if to.secret.is_empty() => (Tls::None, 25),
        ("smtp", Some("tls=none")) => bail!("smtp must have TLS, because a password is never sent without"),
        _ => bail!(FORMS),
    };
    let user = percent_decode_str(url.username()).decode_utf8()?;
    ensure!(user.is_empty() == to.secret.is_empty(), "smtp must have a user exactly if there is a password");
    let server =
        AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(host).port(url.port().unwrap_or(port)).tls(tls);
    Ok(if user.is_empty() { server } else { server.credentials((user, &to.secret).into()) }.build())
}

/// Sends one mail to each address, because a server refuses a whole mail for one address that it does not know.
pub(super) async fn send(to: &Destination, Letter { id, cloud, message }: &Letter<'_>) -> Result<String> {
    let (server, sender) = (transport(to)?, to.sender.parse::<lettre::message::Mailbox>()?);
    let (mut answers, mut is_taken) = (Vec::new(), false);
    for address in &to.to {
        let mail = lettre::Message::builder()
            .message_id(Some(format!("<{id}@{}>", sender.email.domain())))
            .from(sender.clone())
            .to(address.parse()?)
            .subject(message.title())
            .raw_header(HeaderValue::new(HeaderName::new_from_ascii_str("Auto-Submitted"), "auto-generated".into()))
            .header(ContentType::TEXT_PLAIN)
            .body(format!("{}Cloud: {cloud}\n", message.text()))?;
        match server.send(mail).await {
            Ok(answer) => {
                is_taken = true;
                answers.push(format!("{address}: {} {}", answer.code(), answer.first_line().unwrap_or_default()));
            }
            Err(error) if error.is_permanent() => answers.insert(0, format!("{address}: {error}")),
            Err(error) => return Err(error.into()),
        }
    }
    ensure!(is_taken, answers.join("; "));
    Ok(answers.join("; "))
}
