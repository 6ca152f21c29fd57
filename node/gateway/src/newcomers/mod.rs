//! IKE_SA_INIT requests from unauthenticated peers.
//!
//! Anyone can send these at any rate, so a dedicated thread screens them and sends the cheap
//! responses ([`First`]). Its queue is bounded; a real peer retransmits a dropped request. Admitted
//! requests are queued for [`Exchanges`](crate::exchanges::Exchanges). The SA's worker then
//! receives it with its keys, and commits it before responding.

mod asked;
mod first;

pub(crate) use first::First;

use crate::exchanges::spawn;
use asked::Asked;
use std::io;
use tokio::sync::mpsc;

/// Capacity of the request queue: a few milliseconds of work.
const FIRST: usize = 1024;

/// Serves peers that have not authenticated. Its thread ends when this is dropped.
pub struct Newcomers(mpsc::Sender<First>);

impl Newcomers {
    /// Starts the thread.
    ///
    /// # Errors
    /// If the thread cannot be spawned.
    pub fn start() -> io::Result<Self> {
        let (first, mut inbox) = mpsc::channel::<First>(FIRST);
        spawn("newcomers".to_owned(), move || {
            let mut asked = Asked::default();
            while let Some(first) = inbox.blocking_recv() {
                first.look(&mut asked);
            }
        })?;
        Ok(Self(first))
    }

    /// Queues a request, or returns it if the queue is full.
    pub(crate) fn take(&self, first: First) -> Result<(), First> {
        self.0
            .try_send(first)
            .map_err(mpsc::error::TrySendError::into_inner)
    }
}
