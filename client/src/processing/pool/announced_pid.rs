//! Finds the process id that a connection's login has announced. tokio-postgres shows it only in a cancel request, so we
//! let it write one into a buffer. Nothing reaches the server.

use std::{
    convert::Infallible,
    future::{Ready, ready},
    io,
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::{
    Transaction,
    tls::{ChannelBinding, TlsConnect, TlsStream},
};

/// In the protocol's `CancelRequest`, the process id follows this number.
const CANCEL_CODE: [u8; 4] = 80_877_102_i32.to_be_bytes();

pub(super) fn announced_pid(transaction: &Transaction<'_>) -> Option<i32> {
    let (token, mut written) = (transaction.cancel_token(), Vec::new());
    let writing = token.cancel_query_raw(Buffer(&mut written), Unencrypted);
    writing.now_or_never()?.ok()?;
    let code = written.windows(4).position(|it| it == CANCEL_CODE)?;
    Some(i32::from_be_bytes(*written[code + 4..].first_chunk()?))
}

struct Buffer<'b>(&'b mut Vec<u8>);

/// Agrees to the driver's request for TLS, which a connection with `sslmode=require` insists on.
impl AsyncRead for Buffer<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        answer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut &b"S"[..]).poll_read(context, answer)
    }
}

impl AsyncWrite for Buffer<'_> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().0).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl TlsStream for Buffer<'_> {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

struct Unencrypted;

impl<'b> TlsConnect<Buffer<'b>> for Unencrypted {
    type Stream = Buffer<'b>;
    type Error = Infallible;
    type Future = Ready<Result<Buffer<'b>, Infallible>>;

    fn connect(self, buffer: Buffer<'b>) -> Self::Future {
        ready(Ok(buffer))
    }
}
