//! Revoked certificates of members.
//!
//! The list is a local file, trusted like the CA's certificate beside it. Its signature and dates
//! are therefore not checked: a list that has run out, or that is left over from a former CA, must
//! not cut the members off from each other.

use crate::tls::{Tls, TlsConfigs, TlsError};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, pem::PemObject};
use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use webpki::{CertRevocationList, EndEntityCert, OwnedCertRevocationList};

/// The first byte of a file in DER.
const SEQUENCE: u8 = 0x30;

/// The CRLs that a member applies to the certificates of members.
#[derive(Debug, Default)]
pub(crate) struct Revoked(Vec<CertRevocationList<'static>>);

impl Revoked {
    /// Parses CRLs in PEM, or one in DER.
    pub(crate) fn parse(file: &[u8]) -> Result<Self, TlsError> {
        let unreadable = |why: String| TlsError::Unreadable("crl", why);
        let lists = match file.first() {
            Some(&SEQUENCE) => vec![file.to_vec().into()],
            _ => CertificateRevocationListDer::pem_slice_iter(file)
                .collect::<Result<Vec<_>, _>>()
                .map_err(|e| unreadable(e.to_string()))?,
        };
        if lists.is_empty() {
            return Err(unreadable("there is none".into()));
        }
        let parsed = lists.iter().map(|der| {
            let list = OwnedCertRevocationList::from_der(der);
            list.map(Into::into).map_err(|e| unreadable(e.to_string()))
        });
        parsed.collect::<Result<_, _>>().map(Self)
    }

    /// Whether any certificate of a chain is revoked.
    pub(crate) fn has_any(&self, chain: &[CertificateDer<'_>]) -> bool {
        let mut parsed = chain.iter().filter_map(|c| EndEntityCert::try_from(c).ok());
        parsed.any(|certificate| {
            let mut lists = self.0.iter().filter(|l| l.issuer() == certificate.issuer());
            lists.any(|list| matches!(list.find_serial(certificate.serial()), Ok(Some(_))))
        })
    }
}

/// A connection with a member, which breaks as soon as the other end's certificate is revoked.
pub struct UntilRevoked<S> {
    stream: S,
    chain: Vec<CertificateDer<'static>>,
    tls: Tls,
    /// The credentials against which the chain was last checked.
    checked: Arc<TlsConfigs>,
}

impl<S> UntilRevoked<S> {
    /// Wraps a connection whose other end has presented this chain.
    ///
    /// # Errors
    /// If it is revoked already, or longer than the CA allows.
    pub fn new(stream: S, chain: Vec<CertificateDer<'static>>, tls: &Tls) -> io::Result<Self> {
        Ok(Self {
            checked: unless_refused(tls, &chain)?,
            stream,
            chain,
            tls: tls.clone(),
        })
    }

    fn check(&mut self) -> io::Result<()> {
        if !self.tls.is_current(&self.checked) {
            self.checked = unless_refused(&self.tls, &self.chain)?;
        }
        Ok(())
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
