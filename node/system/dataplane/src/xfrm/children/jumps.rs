//! Jumps of a Child SA's sequence numbers, for replay counter synchronisation (RFC 6311 §5.2).

use super::Children;
use crate::{
    PlaneError,
    contract::refused,
    xfrm::{
        kernel::DeletionListener,
        states::{StateId, StateReport},
    },
};
use evergate_catalog::log;

impl Children {
    /// Skips at least `count` outbound numbers.
    pub(in crate::xfrm) fn skip(&mut self, spi_in: u32, count: u64) -> Result<(), PlaneError> {
        match self.skip_in_place(spi_in, count) {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error @ PlaneError::NoSuchChild(_)) => return Err(error),
            Err(error) => {
                log!(XfrmStateReplaced, spi_in = format_args!("{spi_in:08x}"), %error, "replacing an XFRM state to skip sequence numbers");
            }
        }
        self.replace(spi_in, |children| {
            children.end_outbound(spi_in, &DeletionListener::open())?;
            let numbers = &mut children.child(spi_in)?.numbers;
            numbers.shift(count);
            if numbers.limits().is_none() {
                children.need(spi_in);
            }
            children.make_outbound(spi_in)
        })
    }

    /// Renumbers the state while it goes on sending. Returns false if it has to be replaced.
    ///
    /// The limit is lowered first, so that the state cannot reach the number that it will jump to,
    /// however long this process stalls. Number and packet count are then set in one step.
    fn skip_in_place(&mut self, spi_in: u32, count: u64) -> Result<bool, PlaneError> {
        let child = self.child(spi_in)?;
        // The state of one CPU is simply replaced: the fallback SA carries its traffic meanwhile.
        if child.sa.per_cpu.is_some_and(|place| place.cpu.is_some()) {
            return Ok(false);
        }
        let id = StateId::outbound(&child.sa);
        // A network card may keep a copy of the number.
        let Some(before) = self.report(id)?.filter(|r| !r.offloaded) else {
            return Ok(false);
        };
        self.child(spi_in)?
            .numbers
            .shift_clear(count, before.packets);
        if !self.raise(spi_in)? {
            return Ok(false);
        }
        let Some(limited) = self.report(id)? else {
            return Ok(false);
        };
        let Some(next) = self.child(spi_in)?.numbers.next(limited.packets) else {
            return Ok(false);
        };
        let renumbered = self.kernel.set_counters(id.renumber(next, &limited));
        renumbered.map_err(|e| refused("renumber an outbound XFRM state", e))?;
        Ok(true)
    }

    /// Rejects inbound numbers up to `edge`. If the peer has sent nothing above the edge, the state
    /// is replaced, because writing its window could move the window backwards.
    pub(in crate::xfrm) fn raise_replay_edge(
        &mut self,
        spi_in: u32,
        edge: u64,
    ) -> Result<(), PlaneError> {
        let child = self.child(spi_in)?;
        child.advance_edge(edge);
        let id = StateId::inbound(&child.sa);
        if self.report(id)?.is_none_or(|report| report.edge >= edge) {
            return Ok(());
        }
        self.end_inbound(spi_in, &DeletionListener::open())?;
        self.make_inbound(spi_in)
    }

    /// The current values of a state, if it exists.
    fn report(&mut self, id: StateId) -> Result<Option<StateReport>, PlaneError> {
        let report = self
            .kernel
            .state(id)
            .map_err(|e| refused("query an XFRM state", e))?;
        Ok(report.filter(|r| !r.is_embryonic()))
    }
}
