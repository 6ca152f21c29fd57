//! One session: the time from a peer's authentication to the end of its last IKE SA.

use evergate_ike::{
    policy::Policy,
    record::{AnyPhase, CloseReason, Entitlements, Record},
};
use evergate_model::{SaId, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{net::IpAddr, time::Duration};

/// The minimum time between interim updates that a server can ask for (RFC 2869 §5.16).
const MIN_INTERIM: Duration = Duration::from_secs(60);

/// A session that RADIUS knows of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountingSession {
    /// The session's latest IKE SA.
    pub sa: SaId,
    /// The session's connection.
    pub connection: String,
    /// The proven name of the user, or else the peer's identity.
    pub user: String,
    /// The RADIUS group that has accepted the user.
    pub accepted_by: Option<String>,
    /// The RADIUS group that receives the session's accounting records.
    pub accounted_by: Option<String>,
    /// Our outer address when the session began.
    pub local: IpAddr,
    /// The peer's outer address when the session began.
    pub remote: IpAddr,
    /// The peer's virtual addresses.
    pub addresses: Vec<IpAddr>,
    /// The values of Class that accounting returns.
    pub class: Vec<Vec<u8>>,
    /// Start time.
    pub started: UnixMillis,
    /// The session's traffic in all epochs, as far as it was reported.
    pub traffic: Traffic,
    /// The time when the session's traffic last grew, or when its idle timeout was set.
    pub active_at: UnixMillis,
    /// The time when the session must end.
    pub expires_at: Option<UnixMillis>,
    /// How long the session may be without traffic.
    pub idle_timeout: Option<Duration>,
    /// The time between interim updates that the server has asked for.
    pub interim_interval: Option<Duration>,
    /// The time when a server last acknowledged a record of the session; `None` until its Start is
    /// acknowledged.
    pub accounted_at: Option<UnixMillis>,
    /// The stage of the session's life cycle.
    pub stage: SessionStage,
}

/// The stages of a session, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionStage {
    /// The session's IKE SA is established.
    Live,
    /// The session's IKE SA is to be deleted.
    Ending(EndCause),
    /// The session's IKE SA was closed at this time. The owner has yet to report the last traffic.
    Ended(EndCause, UnixMillis),
    /// The session no longer changes, and its Stop has yet to be acknowledged.
    Settled(EndCause, UnixMillis),
}

/// The reason why a session ended, as Acct-Terminate-Cause numbers it (RFC 2866 §5.10).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndCause {
    /// The peer deleted its IKE SA.
    UserRequest = 1,
    /// The peer stopped responding, or lost its state.
    LostCarrier = 2,
    /// The session had no traffic for too long.
    IdleTimeout = 4,
    /// The session timeout expired.
    SessionTimeout = 5,
    /// An operator or a Disconnect-Request ended the session.
    AdminReset = 6,
    /// Another IKE SA replaced the session's IKE SA, or the session's gateway was removed.
    NasRequest = 10,
    /// The server accepted the login, but no IKE SA was established.
    ServiceUnavailable = 15,
}

impl From<CloseReason> for EndCause {
    fn from(reason: CloseReason) -> Self {
        match reason {
            CloseReason::DeletedByPeer => Self::UserRequest,
            CloseReason::PeerSilent | CloseReason::PeerLostState => Self::LostCarrier,
            CloseReason::Expired => Self::SessionTimeout,
            CloseReason::DeletedByUs | CloseReason::Withdrawn | CloseReason::Childless => {
                Self::AdminReset
            }
            _ => Self::NasRequest,
        }
    }
}

/// Inner packets and their bytes, from the peer (in) and to it (out).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// Bytes from the peer.
    pub bytes_in: u64,
    /// Bytes to the peer.
    pub bytes_out: u64,
    /// Packets from the peer.
    pub packets_in: u64,
    /// Packets to the peer.
    pub packets_out: u64,
}

impl Traffic {
    /// Combines each counter with the same one of `other`.
    #[must_use]
    pub fn combine(self, other: Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            bytes_in: with(self.bytes_in, other.bytes_in),
            bytes_out: with(self.bytes_out, other.bytes_out),
            packets_in: with(self.packets_in, other.packets_in),
            packets_out: with(self.packets_out, other.packets_out),
        }
    }
}

/// New terms for a session. A field that is `None` is left unchanged, and a zero duration lifts a
/// limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionTerms {
    /// The time that is left from now.
    pub session_timeout: Option<Duration>,
    /// How long the session may be without traffic, counted from now.
    pub idle_timeout: Option<Duration>,
    /// The time between interim updates.
    pub interim_interval: Option<Duration>,
    /// The values of Class.
    pub class: Option<Vec<Vec<u8>>>,
}

impl From<&Entitlements> for SessionTerms {
    fn from(grant: &Entitlements) -> Self {
        Self {
            session_timeout: grant.session_timeout,
            idle_timeout: grant.idle_timeout,
            interim_interval: grant.interim_interval,
            class: Some(grant.class.clone()),
        }
    }
}

impl AccountingSession {
    /// The session of a peer that has just authenticated, if RADIUS authenticates it or does its
    /// accounting.
    pub(super) fn of(record: &Record, policy: &Policy, now: UnixMillis) -> Option<Self> {
        let established = record.phase.established()?;
        let login = established.login.as_deref();
        let accepted_by = login.and_then(|l| policy.radius_group(l.radius.as_deref()?));
        let connection = policy.connection(&record.connection);
        let accounted_by = connection.and_then(|c| c.accounting.clone());
        let own = accepted_by.filter(|group| group.accounting);
        let accounted_by = accounted_by.or_else(|| own.map(|group| group.name.clone()));
        if accounted_by.is_none() && login.is_none_or(|l| l.radius.is_none()) {
            return None;
        }
        let user = login.map_or_else(|| established.remote_id.to_string(), |l| l.user.clone());
        let mut session = Self {
            accepted_by: accepted_by.map(|group| group.name.clone()),
            accounted_by,
            ..Self::new(record, user, now)
        };
        if let Some(login) = login {
            session.change(&SessionTerms::from(&login.grant), now);
        }
        Some(session)
    }

    /// A session of this IKE SA that begins now, without a RADIUS group and without limits.
    pub(super) fn new(record: &Record, user: String, now: UnixMillis) -> Self {
        Self {
            sa: record.id,
            connection: record.connection.clone(),
            user,
            accepted_by: None,
            accounted_by: None,
            local: record.path.local.ip(),
            remote: record.path.remote.ip(),
            addresses: record.peer_vips().to_vec(),
            class: Vec::new(),
            started: now,
            traffic: Traffic::default(),
            active_at: now,
            expires_at: None,
            idle_timeout: None,
            interim_interval: None,
            accounted_at: None,
            stage: SessionStage::Live,
        }
    }

    /// Whether the session still has an IKE SA.
    pub fn is_open(&self) -> bool {
        matches!(self.stage, SessionStage::Live | SessionStage::Ending(_))
    }

    /// Returns the time when the session will have been idle for too long, unless it has traffic.
    pub fn idle_at(&self) -> Option<UnixMillis> {
        self.idle_timeout.map(|timeout| self.active_at + timeout)
    }

    pub(super) fn change(&mut self, terms: &SessionTerms, now: UnixMillis) {
        let limit = |time: Duration| (!time.is_zero()).then_some(time);
        if let Some(left) = terms.session_timeout {
            self.expires_at = limit(left).map(|left| now + left);
        }
        if let Some(timeout) = terms.idle_timeout {
            (self.idle_timeout, self.active_at) = (limit(timeout), now);
        }
        if let Some(interval) = terms.interim_interval {
            self.interim_interval = limit(interval).map(|interval| interval.max(MIN_INTERIM));
        }
        if let Some(class) = &terms.class {
            self.class.clone_from(class);
        }
    }

    /// Requests the deletion of the session's IKE SA. The first cause is kept.
    pub(super) fn terminate(&mut self, cause: EndCause) {
        if self.stage == SessionStage::Live {
            self.stage = SessionStage::Ending(cause);
        }
    }

    /// Records the traffic that the owner reports, until the session is settled.
    pub(super) fn count(&mut self, traffic: Traffic, now: UnixMillis) {
        let traffic = self.traffic.combine(traffic, u64::max);
        if traffic != self.traffic && !matches!(self.stage, SessionStage::Settled(..)) {
            (self.traffic, self.active_at) = (traffic, now);
        }
    }

    pub(super) fn settle(&mut self) {
        if let SessionStage::Ended(cause, at) = self.stage {
            self.stage = SessionStage::Settled(cause, at);
        }
    }
}
