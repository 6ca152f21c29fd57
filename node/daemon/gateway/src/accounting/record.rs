//! Accounting records, and the interface to RADIUS servers.

use evergate_ike::policy::Policy;
use evergate_model::{SaId, UnixMillis};
use evergate_state::{AccountingSession, EndCause};
use futures::future::BoxFuture;
use std::{net::IpAddr, sync::Arc, time::Duration};

/// Sends accounting records to RADIUS servers.
pub trait Accounting: Send + Sync {
    /// Sends a record, and resolves to whether the record is finished with. If not, the caller
    /// retries it.
    fn send(&self, policy: Arc<Policy>, record: AccountingRecord) -> BoxFuture<'static, bool>;

    /// Sends Accounting-On for a NAS address to a group. Resolves like [`Self::send`].
    fn announce(&self, policy: Arc<Policy>, group: &str, nas: IpAddr) -> BoxFuture<'static, bool>;
}

/// One accounting record (RFC 2866).
#[derive(Clone, Debug)]
pub struct AccountingRecord {
    /// The kind of event reported.
    pub kind: RecordKind,
    /// The session's first IKE SA.
    pub id: SaId,
    /// The session.
    pub session: AccountingSession,
    /// Wall-clock time of the event.
    pub at: UnixMillis,
    /// Duration of the session at the time of the event.
    pub duration: Duration,
    /// Time elapsed since the event.
    pub delay: Duration,
}

/// The kind of event that an accounting record reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    /// The session has begun.
    Start,
    /// The session continues.
    Interim,
    /// The session has ended.
    Stop(EndCause),
}
