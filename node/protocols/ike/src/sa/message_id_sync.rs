//! Message ID synchronisation (RFC 6311 §5.1, §6.3), as the cluster and as its peer.
//!
//! As the cluster we should never need it: any gap between committed state and a predecessor's
//! actions consists of exchanges without side effects. It is a last resort because it can kill IKE
//! SAs. strongSwan announces support, but silently drops the SA when it cannot respond, which
//! happens with an AEAD or while its own request is pending. We therefore ask at most once per
//! epoch, only while no request of this epoch has been answered, right after one of our responses,
//! and only if our requests are known to arrive: a missing response alone does not show that
//! Message IDs are out of sync.

use super::{
    Failure, SaCommand,
    context::{EstablishedContext, find_notify, notify},
    runtime::RetransmitState,
};
use crate::{
    record::{
        AgreedSa, AnyPhase, Datagrams, Established, Record, RequestKind, SyncAnswer, SyncRequest,
    },
    wire::{ExchangeType, Header, Message, NotifyType, Payload},
};

/// Number of times a successor's first request must arrive unanswered before it counts as rejected.
const MAX_IGNORED_PROBES: u32 = 2;

/// Safety margin added to the highest Message ID known to be used, since the true value is unknown.
const MARGIN: u32 = 16;

/// Tracks whether a successor's unanswered first request reaches the peer. It is retransmitted
/// along with one of our responses; the peer's next request then shows that both very likely
/// arrived.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ProbeDelivery {
    /// The Message ID of the response that the probe was sent with.
    beside: Option<u32>,
    /// Number of inferred deliveries.
    arrived: u32,
}

/// The data of an IKEV2_MESSAGE_ID_SYNC notify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SyncData {
    nonce: [u8; 4],
    /// The Message ID of the sender's next request.
    send: u32,
    /// The Message ID that the sender expects in the next request to it.
    receive: u32,
}

impl SyncData {
    fn parse(data: &[u8]) -> Option<Self> {
        let data: &[u8; 12] = data.try_into().ok()?;
        let word = |at: usize| [data[at], data[at + 1], data[at + 2], data[at + 3]];
        Some(Self {
            nonce: word(0),
            send: u32::from_be_bytes(word(4)),
            receive: u32::from_be_bytes(word(8)),
        })
    }

    /// Extracts the synchronisation notify from a message that holds nothing else, except possibly
    /// replay counters.
    fn find(payloads: &[Payload]) -> Option<Self> {
        let allowed = [
            NotifyType::IKEV2_MESSAGE_ID_SYNC,
            NotifyType::IPSEC_REPLAY_COUNTER_SYNC,
        ];
        let only_these = payloads
            .iter()
            .all(|p| matches!(p, Payload::Notify(n) if allowed.contains(&n.kind)));
        find_notify(payloads, NotifyType::IKEV2_MESSAGE_ID_SYNC)
            .filter(|_| only_these)
            .and_then(|n| Self::parse(&n.data))
    }

    fn payload(self) -> Payload {
        let data = [
            self.nonce,
            self.send.to_be_bytes(),
            self.receive.to_be_bytes(),
        ]
        .concat();
        notify(NotifyType::IKEV2_MESSAGE_ID_SYNC, data)
    }
}

/// The notifies that announce either kind of synchronisation in IKE_AUTH (§6.1, §6.2).
pub(super) fn announce(message_ids: bool, replay_counters: bool) -> impl Iterator<Item = Payload> {
    let kinds = [
        message_ids.then_some(NotifyType::IKEV2_MESSAGE_ID_SYNC_SUPPORTED),
        replay_counters.then_some(NotifyType::IPSEC_REPLAY_COUNTER_SYNC_SUPPORTED),
    ];
    kinds
        .into_iter()
        .flatten()
        .map(|kind| notify(kind, Vec::new()))
}

/// Whether a predecessor died while it synchronised. Its unanswered probe is in the record, and
/// serves as the successor's first request.
pub(super) fn was_interrupted(record: &Record) -> bool {
    record
        .phase
        .established()
        .is_some_and(|e| e.sync_request.is_some())
        && record.outbound.tasks().any(|t| *t == RequestKind::Liveness)
}

/// Whether it is safe to request synchronisation, given known peer behaviour. strongSwan announces
/// support only as initiator.
fn may_be_asked(e: &Established) -> bool {
    e.message_id_sync && (e.initiated || e.suite.integrity.is_some())
}

impl EstablishedContext<'_, '_> {
    // ---- as the cluster ----

    /// After answering request `id`, retransmits a successor's unanswered first request, or
    /// concludes that Message IDs are out of sync.
    pub(super) fn probe_beside_answer(&mut self, id: u32) {
        if !self.runtime.message_ids.uncertain || self.runtime.message_ids.synced {
            return;
        }
        let mut pending = self.record.outbound.pending.iter();
        let Some(probe) = pending.find(|p| p.task == RequestKind::Liveness) else {
            return;
        };
        let datagrams = probe.datagrams.clone();
        let delivery = &mut self.runtime.message_ids.probe_delivery;
        if let Some(before) = delivery.beside {
            // With a window the peer may have sent this before it got that answer.
            if id < before.saturating_add(self.record.inbound.size.into()) {
                return;
            }
            delivery.arrived = delivery.arrived.saturating_add(1);
        }
        delivery.beside = Some(id);
        let differ = delivery.arrived >= MAX_IGNORED_PROBES;
        if !differ {
            self.send(&datagrams);
        } else if !self.is_unconfirmed() {
            self.start_sync();
        }
    }

    /// Whether our last response created state that the peer may not know about. Synchronising
    /// would make the peer abandon that request, leaving the state on our side only. A live peer
    /// will either retransmit and get the response, or send a new request.
    pub(super) fn is_unconfirmed(&self) -> bool {
        let header = |datagrams: &Datagrams| Header::parse(datagrams.first()?).ok();
        let headers = self.record.inbound.answered.iter();
        // A peer that has answered a request has got our IKE_AUTH response.
        let authenticated = self.record.outbound.has_answers();
        headers
            .filter_map(|answered| header(&answered.response))
            .any(|h| match h.exchange {
                ExchangeType::INFORMATIONAL => false,
                ExchangeType::IKE_AUTH => !authenticated,
                _ => true,
            })
    }

    /// Whether our synchronisation request is pending. The peer will abandon and restart its
    /// requests, so those that create state must wait, or the state would exist on our side only.
    /// Deletions and address updates are safe to repeat.
    pub(super) fn is_synchronising(&self) -> bool {
        self.record.phase.sync_request.is_some()
            && self.runtime.message_ids.sync_retransmit.is_some()
    }

    /// Requests Message ID synchronisation, if the peer supports it and nothing else is pending.
    fn start_sync(&mut self) {
        let unfinished = self
            .record
            .outbound
            .tasks()
            .any(|t| *t != RequestKind::Liveness);
        if !may_be_asked(&self.record.phase) || unfinished {
            return;
        }
        self.runtime.message_ids.synced = true;
        let mut nonce = [0; 4];
        self.env.rng.fill(&mut nonce);
        // Larger than any ID that may have been used.
        let send = self.next_announced_id().saturating_add(MARGIN);
        let data = SyncData {
            nonce,
            send,
            receive: self.record.inbound.end(),
        };
        let Some(datagram) =
            self.seal_whole(ExchangeType::INFORMATIONAL, false, 0, &[data.payload()])
        else {
            return;
        };
        self.established().sync_request = Some(Box::new(SyncRequest {
            nonce,
            send,
            datagram: datagram.clone(),
        }));
        self.runtime.message_ids.sync_retransmit = Some(RetransmitState {
            sent: 1,
            at: self.env.now + self.env.policy.retransmit.timeout,
        });
        self.commit();
        self.send(&[datagram]);
    }

    /// The Message ID of our next request, counting an unanswered synchronisation request.
    fn next_announced_id(&self) -> u32 {
        let announced = self.record.phase.sync_request.as_ref();
        self.record
            .outbound
            .next
            .max(announced.map_or(0, |r| r.send))
    }

    /// Retransmits our synchronisation request, or abandons it. The peer counts as dead only if it
    /// answers nothing else either.
    pub(super) fn retransmit_sync(&mut self) {
        let Some(repeat) = self
            .runtime
            .message_ids
            .sync_retransmit
            .filter(|r| r.at <= self.env.now)
        else {
            return;
        };
        let wait = self.env.policy.retransmit.wait(repeat.sent + 1);
        let (Some(wait), Some(request)) = (wait, &self.record.phase.sync_request) else {
            self.runtime.message_ids.sync_retransmit = None;
            return;
        };
        let datagram = request.datagram.clone();
        self.runtime.message_ids.sync_retransmit = Some(RetransmitState {
            sent: repeat.sent + 1,
            at: self.env.now + wait,
        });
        self.send(&[datagram]);
    }

    /// Handles the synchronisation response by resetting both windows.
    pub(super) fn sync_response(&mut self, payloads: &[Payload]) {
        let Some(data) = SyncData::find(payloads) else {
            return;
        };
        let asked = self.established().sync_request.as_ref().map(|r| r.nonce);
        if asked != Some(data.nonce)
            || data.receive < self.record.outbound.next
            || data.send < self.record.inbound.end()
        {
            return self.ignore(Failure::Invalid("an unsolicited synchronisation"));
        }
        self.established().sync_request = None;
        self.runtime.message_ids.sync_retransmit = None;
        self.runtime.heard = self.now();
        self.runtime.message_ids.uncertain = false;
        self.forget_requests();
        self.record.outbound.restart(data.receive);
        self.record.inbound.restart(data.send);
        self.commit();
    }

    // ---- as its peer ----

    /// Handles the message if it is a synchronisation request, which has Message ID zero and
    /// bypasses the windows.
    pub(super) fn sync_request(&mut self, message: &Message<'_>) -> bool {
        let zero = message.header.message_id == 0
            && message.header.exchange == ExchangeType::INFORMATIONAL
            && !message.is_fragment();
        if !zero || !self.record.phase.message_id_sync {
            return false;
        }
        let Some(Ok(payloads)) = self.open(message) else {
            return false;
        };
        let Some(data) = SyncData::find(&payloads) else {
            return false;
        };
        let answered = self.established().sync_answer.clone();
        let is_superseded = answered.as_ref().is_some_and(|a| data.send <= a.send);
        if let Some(answer) = answered.filter(|a| a.nonce == data.nonce && a.send == data.send) {
            self.send(&[answer.datagram]); // repeated: the response was lost
            return true;
        }
        // An already seen Message ID indicates a replay.
        if is_superseded || data.send < self.record.inbound.end() {
            self.ignore(Failure::MessageId {
                given: data.send,
                expected: self.record.inbound.end(),
            });
            return true;
        }
        let answer = SyncData {
            nonce: data.nonce,
            // If both ends ask at once, the higher values win (appendix A.4).
            send: self.next_announced_id().max(data.receive),
            receive: data.send,
        };
        let Some(datagram) =
            self.seal_whole(ExchangeType::INFORMATIONAL, true, 0, &[answer.payload()])
        else {
            return true;
        };
        self.abandon_pending();
        self.replay_sync_request(&payloads);
        self.runtime.heard = self.now();
        self.record.inbound.restart(answer.receive);
        self.record.outbound.restart(answer.send);
        self.established().sync_answer = Some(Box::new(SyncAnswer {
            nonce: data.nonce,
            send: data.send,
            datagram: datagram.clone(),
        }));
        self.commit();
        self.send(&[datagram]);
        true
    }

    /// Stops the timers of the pending requests, now that the peer has answered otherwise.
    fn forget_requests(&mut self) {
        self.runtime.requests.forget();
        if let Some(roaming) = &mut self.runtime.roaming {
            roaming.answered();
        }
    }

    /// Requeues pending requests to be restarted with new Message IDs.
    fn abandon_pending(&mut self) {
        self.forget_requests();
        for pending in std::mem::take(&mut self.record.outbound.pending) {
            self.want_again(pending.task);
        }
    }

    /// Requeues an abandoned request, unless it is derived from the record anyway.
    pub(super) fn want_again(&mut self, task: RequestKind) {
        let again = match task {
            // Outstanding MOBIKE updates, ticket requests and Deletes of Child SAs are derived
            // from the record again.
            RequestKind::Connect
            | RequestKind::DeleteChildren(_)
            | RequestKind::Liveness
            | RequestKind::Ticket
            | RequestKind::Mobike(_) => return,
            RequestKind::CreateChild(offer) => vec![
                offer
                    .replaces
                    .map_or(SaCommand::CreateChild(offer.name), SaCommand::RekeyChild),
            ],
            RequestKind::SyncReplayCounters(edges) => return self.want_replay_sync(edges),
            RequestKind::RekeyIke(_) => vec![SaCommand::RekeyIke],
            RequestKind::FollowUp(follow_up, _) => vec![match follow_up.goal {
                AgreedSa::Ike(_) => SaCommand::RekeyIke,
                AgreedSa::Child(goal) => goal
                    .replaces
                    .map_or(SaCommand::CreateChild(goal.name), SaCommand::RekeyChild),
            }],
            RequestKind::QcdToken => {
                self.established().qcd.issued_for = None;
                return;
            }
            // The peer may be following it already, and a second one could double its tunnel.
            RequestKind::Redirect => return,
            // The queued commands of a replaced IKE SA never run; its expiry repeats the Delete.
            RequestKind::DeleteIke => vec![SaCommand::Delete],
            RequestKind::AskToReauthenticate => {
                // The peer may not have seen the request, so it no longer counts as asked.
                self.established().reauth_at = None;
                vec![SaCommand::Reauthenticate]
            }
        };
        for command in again {
            self.runtime.commands.enqueue(command);
        }
    }
}
