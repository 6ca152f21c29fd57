//! The order in which hosts speak for the default gateway.

use super::{Trio, speaker};
use crate::Result;
use crate::invariant::Invariant;

impl<P> Trio<P> {
    /// Whether a second host has spoken for the default gateway after `since` (microseconds of Unix
    /// time), and has answered both ARP and a neighbour solicitation.
    ///
    /// # Errors
    /// Fails without retry if any frame of the first host follows the second's first.
    pub fn has_changed_hands_once(&self, since: u64) -> Result<bool> {
        let frames = self.capture.so_far()?;
        let recent = frames.iter().filter(|(at, _)| *at >= since);
        let spoken = recent.filter_map(|(_, frame)| Some((speaker(frame)?, frame)));
        let spoken: Vec<_> = spoken.collect();
        let turns: Vec<_> = spoken.chunk_by(|a, b| a.0 == b.0).collect();
        let hosts: Vec<_> = turns.iter().map(|turn| &turn[0].0).take(9).collect();
        Invariant::Owner.kept(turns.len() <= 2, format_args!("{hosts:?} speak in turn"))?;
        let has = |is: fn(&[u8]) -> bool| {
            let mut second = turns.get(1).copied().into_iter().flatten();
            second.any(|(_, frame)| is(frame))
        };
        Ok(has(is_arp_reply) && has(is_solicited_advertisement))
    }
}

/// Whether a frame is an ARP reply to one host, which an announcement is not.
fn is_arp_reply(frame: &[u8]) -> bool {
    matches!(frame.get(12..22), Some([0x08, 0x06, .., 2])) && frame[0] & 1 == 0
}

fn is_solicited_advertisement(frame: &[u8]) -> bool {
    matches!(frame.get(12..21), Some([0x86, 0xdd, .., 58]))
        && matches!(frame.get(54..59), Some([136, .., flags]) if flags & 0x40 != 0)
}
