//! Seals the commands of a batch of proposals as one entry.

use crate::queue::QueuedProposal;
use evergate_model::UnixMillis;
use evergate_state::Entry;
use evergate_store::seal::{BlobKind, BlobPosition, BlobSealError, Sealer};

/// An entry with these proposals, sealed.
pub(crate) fn seal(
    sealer: &mut Sealer,
    position: BlobPosition,
    at: UnixMillis,
    proposals: &[QueuedProposal],
) -> Result<Vec<u8>, BlobSealError> {
    let count = proposals.iter().map(|p| p.commands.len()).sum::<usize>();
    let head = Entry::head(at, count);
    sealer.seal(BlobKind::Entry, position, |out| {
        out.reserve(head.len() + proposals.iter().map(|p| p.encoded.0.len()).sum::<usize>() + 64);
        out.extend(&head);
        proposals.iter().for_each(|p| out.extend(&p.encoded.0));
    })
}
