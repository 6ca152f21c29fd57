//! Reports the members with which connections keep failing because of a certificate.
//!
//! In TLS 1.3 a client's handshake ends before the server has verified its certificate, so a
//! refusal shows only as a connection that is closed without any data.

use evergate_catalog::log;
use evergate_sync::Mutex;
use std::{
    collections::HashMap,
    fmt::Display,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Failures in a row that are reported: more than the connections that a member's death can break
/// in their handshakes.
const REPORTED: u32 = 8;

const CLOSED: &str = "connections end right after their handshake";

/// The failures in a row at each member's address. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Refusals(Arc<Mutex<HashMap<String, u32>>>);

/// One attempt to connect.
pub(super) struct Attempt {
    pub(super) refusals: Refusals,
    pub(super) address: String,
}

impl Attempt {
    /// Notes a failed handshake, if TLS failed rather than the network.
    pub(super) fn handshake_failed(&self, error: &io::Error) {
        if error.kind() == io::ErrorKind::InvalidData {
            self.failed("has a certificate that this member refuses", error);
        }
    }

    fn failed(&self, what: &str, why: &dyn Display) {
        let mut all = self.refusals.0.lock();
        let count = all.entry(self.address.clone()).or_default();
        *count = count.saturating_add(1);
        if *count == REPORTED {
            log!(
                MemberCertificateRefused,
                address = self.address,
                "the member at {} {what} ({why}): compare `ca`, `crl` and the clock of both, and the keys in `ctl members --json`",
                self.address
            );
        }
    }

    fn succeeded(&self) {
        let mut all = self.refusals.0.lock();
        all.remove(&self.address);
    }

    /// Lets the first read from a stream decide whether the attempt succeeded.
    pub(super) fn decided_by<S>(self, stream: S) -> Observed<S> {
        let attempt = Some(self);
        Observed { stream, attempt }
    }
}

/// A connection whose first read is observed.
pub(super) struct Observed<S> {
    stream: S,
    attempt: Option<Attempt>,
}

impl<S> Observed<S> {
    fn ended(&mut self, why: &dyn Display) {
        if let Some(attempt) = self.attempt.take() {
            attempt.failed("refuses this member's certificate", why);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Observed<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buf));
        match &read {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => self.ended(error),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {}
            Ok(()) if buf.filled().len() > before => {
                self.attempt.take().inspect(Attempt::succeeded);
            }
            _ => self.ended(&CLOSED),
        }
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Observed<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf));
        Poll::Ready(written.inspect_err(|_| self.ended(&CLOSED)))
    }

    /// Without this, HTTP/2 writes a frame's header and its payload in two system calls.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs));
        Poll::Ready(written.inspect_err(|_| self.ended(&CLOSED)))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
