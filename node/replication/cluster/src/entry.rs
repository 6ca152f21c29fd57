//! Plaintext format of a log entry: a version, the time, and the commands of a batch of proposals.

use crate::queue::QueuedProposal;
use evergate_model::UnixMillis;
use evergate_state::{Entry, FormatVersion};
use evergate_store::seal::{BlobKind, BlobPosition, BlobSealError, Sealer};

/// The first byte of an entry.
pub(crate) const FORMAT: u8 = 2;

/// An entry with these proposals, sealed.
pub(crate) fn seal(
    sealer: &mut Sealer,
    position: BlobPosition,
    at: UnixMillis,
    proposals: &[QueuedProposal],
) -> Result<Vec<u8>, BlobSealError> {
    let count = proposals.iter().map(|p| p.commands.len()).sum::<usize>();
    let head = postcard::to_stdvec(&(FORMAT, at, count)).expect("plain numbers into memory");
    sealer.seal(BlobKind::Entry, position, |out| {
        out.reserve(head.len() + proposals.iter().map(|p| p.encoded.0.len()).sum::<usize>() + 64);
        out.extend(&head);
        proposals.iter().for_each(|p| out.extend(&p.encoded.0));
    })
}

/// Decodes an unsealed entry. Returns `None` if another program version wrote it, or if it holds
/// commands unknown at the given format version.
pub(crate) fn decode(plain: &[u8], known: FormatVersion) -> Option<Entry> {
    let (&format, rest) = plain.split_first()?;
    let (entry, rest): (Entry, _) = postcard::take_from_bytes(rest).ok()?;
    let all_known = entry.commands.iter().all(|c| c.format_version() <= known);
    (format == FORMAT && rest.is_empty() && all_known).then_some(entry)
}
