//! Fence proofs: evidence that one process of a member is dead and fenced.
//!
//! A process generates a secret and registers under its hash, as its incarnation. It gives the
//! secret only to its fencer, which reveals it after fencing. Presenting the secret thus proves the
//! death of exactly that process. This needs no key and no secure channel, and a replay only
//! repeats what stays true.

use aws_lc_rs::digest;
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncReadExt};
use zeroize::Zeroizing;

/// Begins a proof on the wire, and in the hash. No TLS record begins with its first byte.
const LABEL: &[u8; 8] = b"EVGDEAD1";

/// Length of the secret in bytes.
const SECRET: usize = 32;

/// Length of a proof on the wire.
const LEN: usize = LABEL.len() + SECRET;

/// The proof of one process. It is a secret for as long as that process lives.
#[derive(Clone)]
pub struct FenceProof(Zeroizing<[u8; LEN]>);

impl FenceProof {
    /// Creates the proof of a new process. `fill` supplies random bytes.
    pub fn generate(fill: impl FnOnce(&mut [u8])) -> Self {
        let mut bytes = Zeroizing::new([0; LEN]);
        let (label, secret) = bytes.split_at_mut(LABEL.len());
        label.copy_from_slice(LABEL);
        fill(secret);
        Self(bytes)
    }

    /// Reads what [`Self::reveal`] returned.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let bytes = Zeroizing::new(<[u8; LEN]>::try_from(bytes).ok()?);
        bytes.starts_with(LABEL).then_some(Self(bytes))
    }

    /// The incarnation of the process whose death this proof shows.
    pub fn incarnation(&self) -> u128 {
        let hash = digest::digest(&digest::SHA256, self.reveal());
        let first = hash.as_ref().iter().take(size_of::<u128>());
        first.fold(0, |number, byte| number << 8 | u128::from(*byte))
    }

    /// The bytes that a fencer sends to a member's cluster port.
    pub fn reveal(&self) -> &[u8] {
        self.0.as_slice()
    }
}

impl fmt::Debug for FenceProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FenceProof({:032x})", self.incarnation())
    }
}

/// The opening of a connection to the cluster port.
#[derive(Debug)]
pub enum Preamble {
    /// The connection begins with this byte, which is passed on to TLS.
    Tls(u8),
    /// The connection begins with a fence proof, which may match no process at all.
    Death(FenceProof),
    /// A host asks for [enrolment](crate::enrolment). TLS follows.
    Enrolment,
}

impl Preamble {
    /// Reads only as many bytes as are needed to distinguish the kinds of connection.
    ///
    /// # Errors
    /// If the connection fails or ends early, or only its first byte is that of a label.
    pub async fn read(link: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let first = link.read_u8().await?;
        if first != LABEL[0] {
            return Ok(Self::Tls(first));
        }
        let mut bytes = [first; LEN];
        let (label, secret) = bytes.split_at_mut(LABEL.len());
        link.read_exact(&mut label[1..]).await?;
        if label == crate::enrolment::LABEL {
            return Ok(Self::Enrolment);
        }
        link.read_exact(secret).await?;
        let proof = FenceProof::parse(&bytes).map(Self::Death);
        proof.ok_or_else(|| io::Error::other("neither TLS nor a fence proof"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proof() -> FenceProof {
        FenceProof::generate(|secret| secret.fill(0xab))
    }

    #[test]
    fn every_changed_bit_spoils_a_proof() {
        let real = proof();
        for bit in 0..LEN * 8 {
            let mut bytes = real.reveal().to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let proves = FenceProof::parse(&bytes).map(|c| c.incarnation());
            assert_ne!(proves, Some(real.incarnation()), "bit {bit}");
        }
        assert!(!format!("{real:?}").contains("abab"));
    }

    #[tokio::test]
    async fn a_connection_begins_with_a_whole_proof_or_is_left_to_tls() {
        let real = proof();
        let opening = Preamble::read(&mut real.reveal()).await.unwrap();
        assert!(matches!(opening, Preamble::Death(c) if c.incarnation() == real.incarnation()));
        let mut hello = &[0x16, 3, 1][..];
        let opening = Preamble::read(&mut hello).await.unwrap();
        assert!(matches!(opening, Preamble::Tls(0x16)) && hello == [3, 1]);
        for mut bad in [&real.reveal()[..LEN - 1], &[b'E'; LEN][..], &[][..]] {
            assert!(Preamble::read(&mut bad).await.is_err());
        }
    }
}
