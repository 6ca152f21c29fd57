//! IKE_SA_INIT requests from unauthenticated peers.
//!
//! Anyone can send these at any rate, so a dedicated thread screens them and sends the cheap
//! responses (`IncomingInit`). Its queue is bounded; a real peer retransmits a dropped request.
//! Admitted requests are queued for
//! [`KeyExchangePool`](crate::admission::exchanges::KeyExchangePool). The SA's worker then receives
//! the new SA with its keys, and commits the SA before responding.

mod cookie_times;
mod request;
mod resumption;

pub(crate) use request::IncomingInit;

use crate::admission::exchanges::spawn_low_priority;
use cookie_times::CookieTimes;
use evergate_tasks::{Task, contain};
use std::io;
use tokio::sync::mpsc;

evergate_catalog::limits! {
    /// Queued IKE_SA_INIT requests. A few milliseconds of work.
    const QUEUE_LEN: usize = 1024;
}

/// Serves peers that have not authenticated. The thread ends when the responder is dropped.
pub struct InitResponder(mpsc::Sender<IncomingInit>);

impl InitResponder {
    /// Starts the thread.
    ///
    /// # Errors
    /// If the thread cannot be spawned.
    pub fn start() -> io::Result<Self> {
        let (request, mut inbox) = mpsc::channel::<IncomingInit>(QUEUE_LEN);
        spawn_low_priority(Task::essential("responder"), move || {
            let mut asked = CookieTimes::default();
            while let Some(request) = inbox.blocking_recv() {
                contain("ike-sa-init", || request.screen(&mut asked));
            }
        })?;
        Ok(Self(request))
    }

    /// Queues a request, or returns it if the queue is full.
    pub(crate) fn take(&self, request: IncomingInit) -> Option<IncomingInit> {
        let refused = self.0.try_send(request).err();
        refused.map(mpsc::error::TrySendError::into_inner)
    }
}
