//! Relays the migration sockets of two hosts through the agents' own connection.
//!
//! ```text
//!  source's libvirtd, QEMU ──▶ vm-17.control ┐                              ┌──▶ libvirtd's own socket
//!                          ──▶ vm-17.memory  ├─ agent ── mutual TLS ─ agent ┼──▶ vm-17/memory ◀── QEMU listens
//!                          ──▶ vm-17.disk    ┘                              └──▶ vm-17/disk   ◀── QEMU listens
//! ```
//! So no hypervisor listens on a network, and libvirt needs neither certificates nor ports of its own. libvirt's migration gives
//! the source's libvirtd the full rights of a libvirt client on the destination, through `control`. Therefore only the host that
//! the quorum named as the source may connect, for one machine under one placement, and only until the migration completes or is
//! aborted.
//!
//! This file is the destination's side, with `control`; `departure` is the source's. A stopped machine needs no sockets: its disk goes through
//! the same connection in one call (`disk`). Deliberately not here: when a guest migrates.

use std::{io, path::Path, pin::Pin, sync::Arc, time::Duration};

use api::{
    error::{ApiError, ErrorCode},
    proto::{
        ArrivalBridge, Chunk, DescribeArrivalReply, DescribeArrivalRequest, RelayChannel, RelayRequest,
        relay_request::Part,
    },
};
use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        UnixStream,
        unix::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::mpsc,
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

pub use crate::arrivals::{Arrival, Arrivals, control_socket, socket_dir};
use crate::host::Host;
pub use departure::{Departure, DepartureError, query_destination};

mod control;
mod departure;
pub mod disk;

/// Bytes per relay message. The queue between network and socket works as for images, but holds only half a megabyte, because a
/// migration estimates its speed by how fast bytes are accepted.
const CHUNK_BYTES: usize = 64 << 10;
const CHUNKS_UNDER_WAY: usize = 8;
/// A host that vanished is noticed within the interval plus the timeout. The timeout is long, because a migration cannot be resumed,
/// and a ping waits behind its data. libvirt's daemons give each other up after 30 s.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for a connection's header, which the peer sends right after connecting.
const HEADER_LIMIT: Duration = Duration::from_secs(10);
/// Both hosts learn of a migration at the same moment, so the source asks before the destination is ready. It is answered when that
/// is, or refused after this time.
const PREPARATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Grace period for the source's connections after its guest has arrived or the migration was given up. The source's libvirtd still
/// queries the result.
const LAST_WORDS: Duration = Duration::from_secs(60);

/// Returns the file paths and bridges that an incoming guest will use on this host.
///
/// # Errors
/// When it is not expected, or not from who asks.
pub async fn describe(host: &Host, request: &Request<DescribeArrivalRequest>) -> Result<DescribeArrivalReply, Status> {
    let (asked, peer) = (request.get_ref(), host.trust.caller(request)?);
    host.arrivals.until_expected(&asked.vm, asked.epoch, PREPARATION_TIMEOUT).await;
    let (_, Arrival { destination: found, .. }) = host.arrivals.find(&asked.vm, asked.epoch, &peer)?;
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let bridge = |(mac, bridge): &(model::Mac, String)| ArrivalBridge {
        mac: Bytes::copy_from_slice(&mac.0),
        bridge: bridge.clone(),
    };
    Ok(DescribeArrivalReply {
        disk: text(&found.disk),
        seed: text(&found.seed),
        console: text(&found.console),
        bridges: found.bridges.iter().map(bridge).collect(),
    })
}

pub type RelayStream = Pin<Box<dyn Stream<Item = Result<Chunk, Status>> + Send>>;

/// Relays one channel of an incoming migration between the source host and a local Unix socket.
///
/// # Errors
/// When it is not expected, not from who asks, or nothing listens on the socket.
pub async fn serve(host: &Arc<Host>, request: Request<Streaming<RelayRequest>>) -> Result<RelayStream, Status> {
    let (arrivals, peer) = (&host.arrivals, host.trust.caller(&request)?);
    let mut stream = request.into_inner();
    let first = timeout(HEADER_LIMIT, stream.message());
    let first = first.await.map_err(|_| Status::deadline_exceeded("no header came"))??;
    let Some(RelayRequest { part: Some(Part::Header(header)) }) = first else {
        return Err(ApiError::invalid("the first message must be the header").into());
    };
    let (vm, coming) = arrivals.find(&header.vm, header.epoch, &peer)?;
    let socket = arrivals.socket(vm, header.channel())?;
    let (local, is_control) = (&coming.destination.local, header.channel() == RelayChannel::Control);
    let user = local.runs_as.user();
    let near = connect(&socket, (!is_control).then_some(user.uid)).await;
    let near = near.map_err(|e| ErrorCode::Unavailable.error(format!("{}: {e}", socket.display())))?;
    tracing::debug!(%vm, socket = %socket.display(), "a connection of a guest that comes");
    let (from_socket, to_socket) = near.into_split();
    let (send, chunks) = mpsc::channel(CHUNKS_UNDER_WAY);
    let (memory, disk) = (arrivals.socket(vm, RelayChannel::Memory)?, arrivals.socket(vm, RelayChannel::Disk)?);
    let (mut rewriter, owner) = (control::Rewriter::new(local.clone(), memory, disk), host.clone());
    let data = stream.map(move |message| match message?.part {
        Some(Part::Data(bytes)) if is_control => {
            let passed = rewriter.pass(&bytes, || owner.arrivals.make_folder(vm, user));
            Ok(passed.inspect_err(|error| tracing::warn!(%vm, %error, "a guest that comes cannot be confined"))?)
        }
        Some(Part::Data(bytes)) => Ok(bytes),
        _ => Err(ApiError::invalid("only data may follow the header").into()),
    });
    let host = host.clone();
    tokio::spawn(async move {
        // The end of one direction leaves the other one open; a failure of one ends both.
        let inward = deliver(Box::pin(data), to_socket);
        let outward = async move { collect(from_socket, |data| send.send(Ok(Chunk { data }))).await };
        let both = async { tokio::try_join!(inward, outward) };
        tokio::select! {
            ended = both => if let Err(error) = ended {
                tracing::debug!(%vm, %error, "a connection of a guest that comes broke off");
            },
            () = host.arrivals.until_unwelcome(&host.trust, vm, &coming, LAST_WORDS) => {
                tracing::debug!(%vm, source = %coming.source, "a connection of a guest that is not expected any more was closed");
            }
        }
        // The source's libvirtd hangs up when the migration has ended.
        if is_control {
            host.arrivals.note_transfer_ended();
        }
    });
    Ok(Box::pin(ReceiverStream::new(chunks)))
}

/// Connects to a socket, which must be of a process of `listener` if that is given. QEMU can write in the folder of its sockets, and
/// so could put a link to any other socket there.
async fn connect(socket: &Path, listener: Option<u32>) -> io::Result<UnixStream> {
    let stream = UnixStream::connect(socket).await?;
    match listener {
        Some(uid) if stream.peer_cred()?.uid() != uid => {
            Err(io::Error::other("it is not the guest's QEMU that listens"))
        }
        _ => Ok(stream),
    }
}

/// Reads the socket to its end, and passes the data to `hand_on`.
async fn collect<Handed, E>(mut from: OwnedReadHalf, hand_on: impl Fn(Bytes) -> Handed) -> io::Result<()>
where
    Handed: Future<Output = Result<(), E>>,
{
    loop {
        let mut buffer = BytesMut::with_capacity(CHUNK_BYTES);
        if from.read_buf(&mut buffer).await? == 0 || hand_on(buffer.freeze()).await.is_err() {
            return Ok(());
        }
    }
}

/// Writes the incoming data to the socket, then signals end of file to its reader.
async fn deliver(
    mut chunks: impl Stream<Item = Result<Bytes, Status>> + Unpin,
    mut to: OwnedWriteHalf,
) -> io::Result<()> {
    while let Some(chunk) = chunks.next().await {
        to.write_all(&chunk.map_err(io::Error::other)?).await?;
    }
    to.shutdown().await
}

#[cfg(test)]
pub(crate) mod tests;
