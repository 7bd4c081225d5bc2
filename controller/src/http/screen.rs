//! The graphical console over a WebSocket (RFC 6455). VNC is a byte stream, so message boundaries have no meaning.

use std::{io, time::Duration};

use api::{client::TOKEN_KEY, error::ApiError, proto};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use hyper::{Response, StatusCode, header, http::request::Parts, upgrade::OnUpgrade};
use hyper_util::rt::TokioIo;
use prost::Message;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::{Mutex, mpsc},
    time::timeout,
};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::Streaming;

use super::{Api, Body, decoded, next, query, response, with};

/// The handshake GUID from section 1.3 of RFC 6455. Section 5.2 defines the opcodes.
const HANDSHAKE: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const CONTINUATION: u8 = 0;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;
/// Limits a frame from the viewer, which sends keys and moves of the pointer.
const MOST_BYTES: usize = 32 << 10;
/// A viewer that answers no ping for this long is gone.
const SILENCE: Duration = Duration::from_secs(60);

pub(super) async fn open(api: &Api, head: &Parts, vm: &str) -> Result<Response<Body>, ApiError> {
    let [tenant] = query(&head.uri, ["tenant"])?;
    let first = proto::ScreenInput { tenant, vm: decoded(vm), data: Bytes::new() };
    let (input, typed) = mpsc::channel(1);
    let messages = tokio_stream::once(first).chain(ReceiverStream::new(typed)).map(|it| it.encode_to_vec().into());
    // Makes the call before checking for the upgrade. A page cannot read why a WebSocket was refused, so it repeats the request as
    // plain HTTP to get the error.
    let output = api.send_all("OpenScreen", [head.headers.get(TOKEN_KEY), None, None], messages).await?;
    let asked = head.headers.get(header::SEC_WEBSOCKET_KEY).zip(head.extensions.get::<OnUpgrade>().cloned());
    let (key, upgrade) = asked.ok_or_else(|| ApiError::invalid("the request must open a WebSocket"))?;
    tokio::spawn(async move {
        if let Ok(Ok(socket)) = timeout(SILENCE, upgrade).await {
            relay(TokioIo::new(socket), input, output).await;
        }
    });
    let proof = BASE64_STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key.as_bytes(), HANDSHAKE].concat()));
    let switched = with(response(StatusCode::SWITCHING_PROTOCOLS, "text/plain", ""), header::UPGRADE, "websocket");
    Ok(with(with(switched, header::CONNECTION, "upgrade"), header::SEC_WEBSOCKET_ACCEPT, &proof))
}

/// Passes bytes both ways until one side ends.
async fn relay(
    socket: impl AsyncRead + AsyncWrite,
    input: mpsc::Sender<proto::ScreenInput>,
    mut output: Streaming<Bytes>,
) {
    let (mut from, to) = tokio::io::split(socket);
    let to = Mutex::new(to);
    let up = async {
        while let Ok(Ok((opcode, data))) = timeout(SILENCE, read_frame(&mut from)).await {
            match opcode {
                BINARY | CONTINUATION => {
                    input.send(proto::ScreenInput { data: data.into(), ..Default::default() }).await.ok()?
                }
                PING => write_frame(&to, PONG, &data).await?,
                PONG => {}
                _ => break,
            }
        }
        Some(())
    };
    let down = async {
        while let Ok(proto::Chunk { data }) = next(&mut output).await {
            write_frame(&to, if data.is_empty() { PING } else { BINARY }, &data).await?;
        }
        Some(())
    };
    tokio::select! { _ = up => {} _ = down => {} }
    write_frame(&to, CLOSE, &[]).await;
}

async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, Vec<u8>)> {
    let [first, second] = from.read_u16().await?.to_be_bytes();
    // A client must set the bit of the mask.
    let length = match second.checked_sub(0x80) {
        Some(short @ ..126) => short.into(),
        Some(126) => from.read_u16().await?.into(),
        _ => usize::MAX,
    };
    if length > MOST_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let (mask, mut data) = (from.read_u32().await?.to_be_bytes(), vec![0; length]);
    from.read_exact(&mut data).await?;
    data.iter_mut().zip(mask.iter().cycle()).for_each(|(byte, mask)| *byte ^= mask);
    Ok((first & 0x7f, data))
}

/// Returns `None` when the viewer is gone.
async fn write_frame(to: &Mutex<impl AsyncWrite + Unpin>, opcode: u8, data: &[u8]) -> Option<()> {
    let length = match data.len() {
        short @ ..126 => vec![short as u8],
        medium @ 126..0x1_0000 => [&[126][..], &(medium as u16).to_be_bytes()].concat(),
        long => [&[127][..], &(long as u64).to_be_bytes()].concat(),
    };
    let mut to = to.lock().await;
    timeout(SILENCE, to.write_all(&[&[0x80 | opcode], &length[..], data].concat())).await.ok()?.ok()?;
    timeout(SILENCE, to.flush()).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples are those of section 5.7 of the RFC.
    #[tokio::test]
    async fn frames_are_as_the_standard_shows_them() {
        let hello = [0x81, 0x85, 0x37, 0xfa, 0x21, 0x3d, 0x7f, 0x9f, 0x4d, 0x51, 0x58];
        assert_eq!(read_frame(&mut &hello[..]).await.unwrap(), (1, b"Hello".to_vec()));
        for mut unmasked_or_long in [&b"\x81\x05Hello"[..], &[0x82, 0xfe, 0xff, 0xff], &[0x82, 0xff]] {
            assert_eq!(read_frame(&mut unmasked_or_long).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
        for (length, head) in [(256, &[0x82, 0x7e, 1, 0][..]), (65_536, &[0x82, 0x7f, 0, 0, 0, 0, 0, 1, 0, 0])] {
            let (to, data) = (Mutex::new(Vec::new()), vec![7; length]);
            write_frame(&to, BINARY, &data).await.unwrap();
            assert!(to.into_inner() == [head, &data].concat());
        }
    }
}
