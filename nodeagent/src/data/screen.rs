//! Relays the bytes of VNC between a controller and a guest's QEMU, without reading them.

use std::time::Duration;

use api::{
    error::ApiError,
    proto::{Chunk, ScreenInput},
};
use futures::stream::{self, BoxStream};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    task::JoinSet,
    time::timeout,
};
use tonic::{Status, Streaming};

use super::access::Access;
use crate::images::IDLE_TIMEOUT;

pub(super) type Input = Streaming<ScreenInput>;
pub(super) type Output = BoxStream<'static, Result<Chunk, Status>>;

const CHUNK_BYTES: usize = 64 << 10;
/// Longest interval between two messages. The controller checks the viewer's token again on each message.
const SILENCE: Duration = Duration::from_secs(2);

pub(super) async fn connect(access: &Access, mut input: Input) -> Result<Output, Status> {
    let first = timeout(IDLE_TIMEOUT, input.message()).await.unwrap_or(Ok(None))?;
    let socket = access.open_screen(first.ok_or_else(|| ApiError::invalid("no machine was named"))?).await?;
    socket.set_nonblocking(true)?;
    let (from_guest, mut to_guest) = UnixStream::from_std(socket)?.into_split();
    // The task ends when the output is dropped.
    let mut typing = JoinSet::new();
    typing.spawn(async move {
        while let Ok(Some(message)) = input.message().await {
            if to_guest.write_all(&message.data).await.is_err() {
                break;
            }
        }
    });
    Ok(Box::pin(stream::unfold((from_guest, typing), |(mut from_guest, typing)| async {
        let mut data = Vec::with_capacity(CHUNK_BYTES);
        match timeout(SILENCE, from_guest.read_buf(&mut data)).await {
            Ok(Ok(0) | Err(_)) => None,
            Ok(Ok(_)) | Err(_) => Some((Ok(Chunk { data: data.into() }), (from_guest, typing))),
        }
    })))
}
