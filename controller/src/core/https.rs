//! Prepares clients for the servers outside that a controller calls. They follow no redirect.

use std::net::IpAddr;

use anyhow::Result;
use reqwest::{ClientBuilder, Url, redirect::Policy};
use tokio_rustls::rustls::{
    ClientConfig, RootCertStore,
    crypto::ring::default_provider,
    pki_types::{CertificateDer, pem::PemObject},
};

type Authorities = Vec<CertificateDer<'static>>;

pub(crate) fn builder(authorities: Authorities) -> Result<ClientBuilder> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    let tls = ClientConfig::builder_with_provider(default_provider().into()).with_safe_default_protocol_versions()?;
    let tls = tls.with_root_certificates(roots).with_no_client_auth();
    Ok(reqwest::Client::builder().tls_backend_preconfigured(tls).redirect(Policy::none()).user_agent("trefoil"))
}

pub(crate) async fn of_system() -> Result<Authorities> {
    Ok(tokio::task::spawn_blocking(rustls_native_certs::load_native_certs).await?.certs)
}

pub(crate) fn in_pem(pem: &str) -> Authorities {
    CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok).collect()
}

pub(crate) fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}
