//! Buffers that hold entries and snapshots in the clear.

/// Bytes that are wiped when dropped, by `memset`. `zeroize::Zeroizing` writes one byte at a time,
/// and also writes spare capacity that was never used, which takes longer than sealing the bytes.
/// The vector must not have been longer before.
pub(crate) struct Plaintext(pub(crate) Vec<u8>);

impl Drop for Plaintext {
    fn drop(&mut self) {
        self.0.fill(0);
        zeroize::optimization_barrier(self.0.as_slice());
    }
}
