//! A connection that ends when the other member's certificate is revoked, or its key.

use crate::tls::{Tls, TlsConfigs};
use rustls::pki_types::CertificateDer;
use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Fails once the other end's key no longer counts. It is called before each read and write.
pub type KeyCheck = Box<dyn FnMut() -> io::Result<()> + Send>;

/// A connection with a member, which breaks as soon as the other end's certificate is revoked, or
/// its key.
pub struct UntilRevoked<S> {
    stream: S,
    chain: Vec<CertificateDer<'static>>,
    tls: Tls,
    /// The credentials against which the chain was last checked.
    checked: Arc<TlsConfigs>,
    check_key: KeyCheck,
}

impl<S> UntilRevoked<S> {
    /// Wraps a connection whose other end has presented this chain.
    ///
    /// # Errors
    /// If the chain is revoked already, or longer than the CA allows; if `check_key` fails.
    pub fn new(
        stream: S,
        chain: Vec<CertificateDer<'static>>,
        tls: &Tls,
        mut check_key: KeyCheck,
    ) -> io::Result<Self> {
        check_key()?;
        Ok(Self {
            checked: unless_refused(tls, &chain)?,
            stream,
            chain,
            tls: tls.clone(),
            check_key,
        })
    }

    fn check(&mut self) -> io::Result<()> {
        if !self.tls.is_current(&self.checked) {
            self.checked = unless_refused(&self.tls, &self.chain)?;
        }
        (self.check_key)()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for UntilRevoked<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for UntilRevoked<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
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

/// The current credentials, unless they revoke this chain or limit its length.
fn unless_refused(tls: &Tls, chain: &[CertificateDer<'_>]) -> io::Result<Arc<TlsConfigs>> {
    let configs = tls.configs();
    if configs.revoked.has_any(chain) {
        return Err(io::Error::other("the member's certificate is revoked"));
    }
    if !configs.path_lengths.allow(chain) {
        let why = "the member's certificate exceeds the path length that the CA allows";
        return Err(io::Error::other(why));
    }
    Ok(configs)
}
