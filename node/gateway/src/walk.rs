//! Reads the records of a gateway piece by piece. Nothing is applied while the state is read, and
//! the runtime is that of the IKE workers, so a periodic scan holds neither for more than a piece.

use crate::service::GatewayService;
use evergate_ike::record::Record;
use evergate_model::SaId;
use evergate_state::State;
use std::{ops::RangeInclusive, sync::Arc};

/// Records read at a time.
const PIECE: usize = 256;

/// Every ID that an IKE SA can have.
pub(crate) const ALL: RangeInclusive<u64> = 0..=u64::MAX;

/// One of `parts` equal ranges that together make [`ALL`]. IDs are random, so each has about the
/// same number of records.
pub(crate) fn part(part: u64, parts: u64) -> RangeInclusive<u64> {
    let width = u64::MAX / parts;
    match part + 1 == parts {
        true => part * width..=u64::MAX,
        false => part * width..=(part + 1) * width - 1,
    }
}

/// Shows `look` each of the gateway's records with an ID in the range, and the state that holds it.
/// Records that come or go meanwhile may be missed.
pub(crate) async fn each_sa(
    service: &GatewayService,
    ids: RangeInclusive<u64>,
    mut look: impl FnMut(&State, &Arc<Record>) + Send,
) {
    let mut after = ids.start().checked_sub(1).map(SaId);
    loop {
        let seen = service.parts.log.read(|state| {
            let rest = state.sas_after(after).take_while(|r| ids.contains(&r.id.0));
            let mut seen = 0;
            for record in rest.take(PIECE) {
                (after, seen) = (Some(record.id), seen + 1);
                if record.gateway == service.gateway {
                    look(state, record);
                }
            }
            seen
        });
        if seen < PIECE {
            return;
        }
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_cover_every_id_once() {
        for parts in 1..8 {
            let mut next = Some(0);
            for range in (0..parts).map(|n| part(n, parts)) {
                assert_eq!(Some(*range.start()), next);
                next = range.end().checked_add(1);
            }
            assert_eq!(
                next, None,
                "the last of {parts} parts ends with the last ID"
            );
        }
    }
}
