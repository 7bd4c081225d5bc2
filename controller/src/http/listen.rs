//! The listeners for people: a TCP port with TLS, and a unix socket without, for a proxy on the same machine.

use std::{path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use api::tls::{self, Credentials, Identity};
use futures::{Stream, StreamExt};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, UnixListener},
    sync::Semaphore,
    time::sleep,
};
use tokio_stream::wrappers::UnixListenerStream;

use super::Api;
use crate::{RunArgs, core::Core};

/// Limits the connections of each listener.
const CONNECTIONS: usize = 1024;
/// Pause between two looks at the files of the certificate, and after a connection that the system refused.
const PAUSE: Duration = Duration::from_secs(2);

/// Serves in the background until the process ends.
///
/// # Errors
/// When the address cannot be listened on, or the certificate cannot be used.
pub(crate) async fn listen(core: &Arc<Core>, unix: UnixListener, args: &RunArgs) -> Result<()> {
    let mut api = Api::new(core)?;
    if let Some(file) = &args.oidc {
        api.sign_on = Some(crate::oidc::SignOn::new(core, file).await?);
    }
    let api = Arc::new(api);
    tokio::spawn(serve(api.clone(), UnixListenerStream::new(unix)));
    let Some(address) = args.http else { return Ok(()) };
    let mut credentials = core.credentials.clone();
    if let Some(files) = args.certificate.clone() {
        let unfit = || format!("{} and {} are not a certificate and its key", files.0.display(), files.1.display());
        credentials = Credentials::new(read(&files).await?).with_context(unfit)?;
        tokio::spawn(renew(credentials.clone(), files));
    }
    let listener = TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address} (HTTP)"))?;
    tokio::spawn(serve(api, tls::incoming(listener, tls::acceptor_for_people(&credentials)?)));
    Ok(())
}

async fn serve<S>(api: Arc<Api>, mut connections: impl Stream<Item = std::io::Result<S>> + Unpin)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let places = Arc::new(Semaphore::new(CONNECTIONS));
    while let Some(accepted) = connections.next().await {
        let (Ok(stream), Ok(place)) = (accepted, places.clone().acquire_owned().await) else {
            sleep(PAUSE).await;
            continue;
        };
        let api = api.clone();
        tokio::spawn(async move {
            api.talk(stream).await;
            drop(place);
        });
    }
}

/// Takes up a renewed certificate. The old one stays while the two files do not fit together.
async fn renew(credentials: Credentials, files: (PathBuf, PathBuf)) {
    let mut last = credentials.identity();
    loop {
        sleep(PAUSE).await;
        let Some(found) = read(&files).await.ok().filter(|found| *found != last) else { continue };
        last = found.clone();
        match credentials.replace(found) {
            Ok(()) => tracing::info!("the certificate for HTTP was renewed"),
            Err(error) => tracing::warn!(%error, "the new certificate for HTTP cannot be used; the old one stays"),
        }
    }
}

async fn read((certificate, key): &(PathBuf, PathBuf)) -> Result<Identity> {
    let unreadable = |path: &PathBuf| format!("cannot read {}", path.display());
    let cert_pem = tokio::fs::read_to_string(certificate).await.with_context(|| unreadable(certificate))?;
    let key_pem = tokio::fs::read_to_string(key).await.with_context(|| unreadable(key))?;
    Ok(Identity { ca_pem: String::new(), cert_pem, key_pem })
}
