//! IKE SAs that both ends have authenticated.

use super::{
    ChildRecord, Deadline, DnsSettings, FollowUp, Login, Mobike, Proof, QcdState, Record, Resumable,
};
use crate::{
    crypto::{IkeKeys, IkeSuite},
    identity::Identity,
    policy::Connection,
};
use evergate_model::{SaId, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{net::IpAddr, sync::Arc};

/// An IKE SA that both ends have authenticated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Established {
    /// The suite.
    pub suite: IkeSuite,
    /// The keys.
    pub keys: IkeKeys,
    /// Our identity.
    pub local_id: Identity,
    /// The peer's identity.
    pub remote_id: Identity,
    /// The peer's login, if it authenticated by EAP. `remote_id` is then the user's identity.
    pub login: Option<Box<Login>>,
    /// The credentials that the peer has proved. Unchanged by rekeys.
    pub proof: Arc<Proof>,
    /// What else the SA rests on; `None` for keys alone. Since format 3.
    #[serde(default)]
    pub basis: Option<Box<super::Basis>>,
    /// Whether the peer sent INITIAL_CONTACT when it authenticated (RFC 7296 §2.4).
    pub initial_contact: bool,
    /// The time when both ends were authenticated; an IKE rekey does not change it.
    pub authenticated: UnixMillis,
    /// Whether that authentication had downgrade prevention.
    pub full_transcript: bool,
    /// Whether we initiated the original IKE SA, and so must start reauthentication (RFC 4478 §2).
    /// Unchanged by rekeys.
    pub initiated: bool,
    /// As original initiator: when to reauthenticate, if ever. Otherwise, after asking the peer to
    /// reauthenticate: when it may be asked again.
    pub reauth_at: Option<UnixMillis>,
    /// Our new IKE SA that will replace this one once authenticated. The reverse link is
    /// [`Record::succeeds`].
    pub successor: Option<SaId>,
    /// Rekey time, if any.
    pub rekey_at: Option<UnixMillis>,
    /// The time at which the rate limiter has recovered from all of the peer's IKE rekeys.
    pub rekeys_paid_at: UnixMillis,
    /// The end of its lifetime, if any.
    pub expires_at: Option<UnixMillis>,
    /// The IKE SA's deadline, if one was set. Rekeys pass it on. See [`Self::end`].
    pub deadline: Option<Deadline>,
    /// The time by which the IKE SA must have a Child SA again, after its only one was refused or
    /// withdrawn.
    pub child_due: Option<UnixMillis>,
    /// Our inbound SPIs of Child SAs that reached their deadline before the peer had answered a
    /// Delete for them.
    pub owed_deletes: Vec<u32>,
    /// Virtual addresses assigned to the peer from our pools.
    pub peer_vips: Vec<IpAddr>,
    /// Whether the IPv4 address among those is from a DHCP server.
    pub has_dhcp_lease: bool,
    /// Virtual addresses that we have from the peer.
    pub our_vips: Vec<IpAddr>,
    /// The DNS servers that came with them.
    pub our_dns: Option<Box<DnsSettings>>,
    /// Whether both ends support Message ID synchronisation (RFC 6311).
    pub message_id_sync: bool,
    /// Whether both ends support replay counter synchronisation (RFC 6311).
    pub replay_counter_sync: bool,
    /// Our pending synchronisation request.
    pub sync_request: Option<Box<SyncRequest>>,
    /// The last synchronisation request from a clustered peer, and our response.
    pub sync_answer: Option<Box<SyncAnswer>>,
    /// MOBIKE state, if both ends support it (RFC 4555).
    pub mobike: Option<Box<Mobike>>,
    /// Tokens for quick crash detection (RFC 6290).
    pub qcd: QcdState,
    /// The SA's Child SAs.
    pub children: Vec<ChildRecord>,
    /// The peer's CREATE_CHILD_SA exchanges that await IKE_FOLLOWUP_KE. Only the newest are kept,
    /// up to the window size.
    pub follow_ups: Vec<FollowUp>,
    /// The IKE SA created by a peer's rekey that collided with ours (RFC 7296 §2.8.2). Held here,
    /// complete, until the collision is resolved.
    pub collision: Option<Box<CollidingRekey>>,
    /// The IKE SA that replaced this one, which then only awaits deletion.
    pub replaced_by: Option<SaId>,
    /// The time when the SA was resumed from a ticket (RFC 5723), if any. Unchanged by rekeys.
    pub resumed: Option<UnixMillis>,
    /// The SA's own ticket, if it has or may get one.
    pub resumption: Option<Box<Resumable>>,
}

/// A Message ID synchronisation that we asked for (RFC 6311 §5.1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncRequest {
    /// The nonce, which the response echoes.
    pub nonce: [u8; 4],
    /// The Message ID that the request announced; the next request must announce a higher one.
    pub send: u32,
    /// The whole message.
    pub datagram: Vec<u8>,
}

/// A Message ID synchronisation that the peer asked for, and our answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncAnswer {
    /// The request's nonce.
    pub nonce: [u8; 4],
    /// The Message ID that the request announced.
    pub send: u32,
    /// Our encoded response.
    pub datagram: Vec<u8>,
}

/// See [`Established::collision`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollidingRekey {
    /// The peer's new IKE SA, without Child SAs.
    pub record: Record,
    /// The lower one of its two nonces.
    pub lowest_nonce: Vec<u8>,
}

impl Established {
    /// Whether the IKE SA or one of its Child SAs is to be deleted, other than after a rekey.
    pub fn has_expired(&self, now: UnixMillis) -> bool {
        let ends = self.children.iter().filter_map(ChildRecord::end);
        let mut deletes = ends.filter_map(Deadline::delete_at).chain(self.expires_at);
        self.is_ending(now) || !self.owed_deletes.is_empty() || deletes.any(|at| at <= now)
    }

    /// Whether the peer lacks a required virtual address. One is required if the peer initiated and
    /// its connection has pools.
    pub(crate) fn lacks_address(&self, connection: &Connection) -> bool {
        !self.initiated && self.peer_vips.is_empty() && !connection.pools.is_empty()
    }

    /// Whether reauthentication is in progress: started by us, or recently requested of the peer.
    pub fn reauthenticates(&self, now: UnixMillis) -> bool {
        let asked = !self.initiated && self.reauth_at.is_some_and(|at| at > now);
        asked || self.successor.is_some()
    }
}
