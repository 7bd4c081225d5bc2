//! Sends a reply in one packet.
//!
//! h2 writes and flushes each data frame of 256 bytes or more at once, as a vectored write of its buffer and the payload. The
//! trailers and other replies follow in writes of their own. So such a write is kept here until the flush after the next.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::AsyncWrite;

/// The size of a TLS record. Larger writes gain nothing by waiting.
const MAX_HELD_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Coalescer {
    held: Vec<u8>,
    /// The last write was a data frame, and h2 has not flushed since.
    expects_more: bool,
}

impl Coalescer {
    pub fn poll_write<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let (bytes, is_data_frame) = (pieces.iter().map(|piece| piece.len()).sum::<usize>(), pieces.len() > 1);
        self.expects_more = false;
        if self.held.len() + bytes > MAX_HELD_BYTES {
            ready!(self.poll_drain(stream, context))?;
        }
        if bytes > MAX_HELD_BYTES || (self.held.is_empty() && !is_data_frame) {
            return Pin::new(stream).poll_write_vectored(context, pieces);
        }
        pieces.iter().for_each(|piece| self.held.extend_from_slice(piece));
        self.expects_more = is_data_frame;
        Poll::Ready(Ok(bytes))
    }

    pub fn poll_flush<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.expects_more) {
            // h2 flushes whenever its task runs, so the bytes go out even if this flush was its last.
            context.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_drain(stream, context))?;
        Pin::new(stream).poll_flush(context)
    }

    /// Writes all that is held, and frees the buffer: most connections are idle.
    pub fn poll_drain<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            match ready!(Pin::new(&mut *stream).poll_write(context, &self.held))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => drop(self.held.drain(..written)),
            }
        }
        self.held = Vec::new();
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use tokio::io::{AsyncRead, DuplexStream, ReadBuf};
    use tonic::codegen::http::{HeaderMap, Request, Response};

    use super::{super::connection::Connection, *};

    /// Counts the writes that reach it.
    struct Socket(DuplexStream, Arc<AtomicUsize>);

    impl AsyncRead for Socket {
        fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_read(cx, buffer)
        }
    }

    impl AsyncWrite for Socket {
        fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            pieces: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            self.1.fetch_add(1, Ordering::Relaxed);
            Pin::new(&mut self.0).poll_write_vectored(cx, pieces)
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_flush(cx)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_shutdown(cx)
        }
    }

    fn payload(size: usize) -> Vec<u8> {
        (0..size).map(|at| (at % 251) as u8).collect()
    }

    /// Asks an h2 server for replies of these sizes, through a socket that takes `capacity` bytes. Returns the writes of each. A
    /// reply of an odd size has no trailers and stays open, like a watch.
    async fn writes_for(sizes: &[usize], capacity: usize) -> Vec<usize> {
        let ((near, far), writes) = (tokio::io::duplex(capacity), Arc::new(AtomicUsize::new(0)));
        let place = Arc::new(tokio::sync::Semaphore::new(1)).try_acquire_owned().unwrap();
        let connection = Connection::new(Socket(far, writes.clone()), place);
        tokio::spawn(async move {
            let (mut server, mut open) = (h2::server::handshake(connection).await.unwrap(), Vec::new());
            while let Some(Ok((request, mut reply))) = server.accept().await {
                let size: usize = request.uri().path()[1..].parse().unwrap();
                let mut body = reply.send_response(Response::new(()), false).unwrap();
                body.send_data(payload(size).into(), false).unwrap();
                if size.is_multiple_of(2) {
                    body.send_trailers(HeaderMap::new()).unwrap();
                }
                open.push(body);
            }
        });
        let (mut client, connection) = h2::client::handshake(near).await.unwrap();
        tokio::spawn(connection);
        let (mut counts, mut bodies) = (Vec::new(), Vec::new());
        // The first reply shares its writes with the handshake.
        for size in [2].iter().chain(sizes) {
            let (before, mut received) = (writes.load(Ordering::Relaxed), Vec::new());
            let request = Request::get(format!("http://test/{size}")).body(()).unwrap();
            let mut body = client.send_request(request, true).unwrap().0.await.unwrap().into_body();
            while received.len() < *size {
                let bytes = body.data().await.unwrap().unwrap();
                body.flow_control().release_capacity(bytes.len()).unwrap();
                received.extend(bytes);
            }
            assert!(received == payload(*size), "a reply of {size} bytes arrives whole");
            counts.push(writes.load(Ordering::Relaxed) - before);
            bodies.push(body);
        }
        counts.split_off(1)
    }

    #[tokio::test]
    async fn a_reply_is_one_write() {
        assert_eq!(writes_for(&[100, 256, 301, 2000, 15_000], 1 << 20).await, [1; 5]);
    }

    #[tokio::test]
    async fn replies_arrive_whole_through_a_socket_that_takes_little() {
        writes_for(&[256, 301, 16_380, 16_384, 200_000, 200_001], 100).await;
    }
}
