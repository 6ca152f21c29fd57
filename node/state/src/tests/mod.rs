//! Rules one by one, and properties over random histories.

mod abilities;
mod administration;
mod assignments;
mod devices;
mod endings;
mod enrolments;
mod formats;
mod generations;
mod keys;
mod leases;
mod levels;
mod load;
mod logins;
mod ownership;
mod properties;
mod rules;
mod secrets;
mod sessions;
mod tickets;
mod unique;
mod users;
mod widening;

use crate::{Command, Entry, LeaseTerms, Outcome, SecretPurpose, State};
use evergate_ike::{
    crypto::{Encryption, EspSuite, Group, IkeKeys, IkeSuite, Prf},
    identity::Identity,
    policy::{Policy, Pool},
    record::{
        CachedResponse, ChildOffer, ChildRecord, ChildState, CloseReason, Established,
        InboundWindow, OutboundWindow, Path, PendingRequest, Phase, Record, RequestKind, Role,
        Tombstone,
    },
    sa::Displaced,
};
use evergate_model::{GatewayId, Mode, SaId, Secret, Transport, UnixMillis};
use std::{net::IpAddr, sync::Arc};

const GW: GatewayId = GatewayId(1);

fn apply(state: &mut State, command: Command) -> Outcome {
    apply_at(state, 0, command)
}

fn apply_at(state: &mut State, at: u64, command: Command) -> Outcome {
    let mut outcomes = state.apply(&Entry {
        at: UnixMillis(at),
        commands: vec![command],
    });
    assert_eq!(outcomes.len(), 1);
    outcomes.remove(0)
}

fn register(member: &str, incarnation: u128) -> Command {
    Command::RegisterMember {
        member: member.into(),
        incarnation,
    }
}

fn assign(gateway: GatewayId, member: &str, incarnation: u128, expected_epoch: u32) -> Command {
    Command::AssignGateway {
        gateway,
        member: member.into(),
        incarnation,
        expected_epoch,
    }
}

/// The gateway is assigned to process 1 of member `a`.
fn take(state: &mut State, gateway: GatewayId) -> Outcome {
    apply(state, register("a", 1));
    let epoch = state.epoch(gateway);
    apply(state, assign(gateway, "a", 1, epoch))
}

fn put(epoch: u32, records: Vec<Record>) -> Command {
    Command::PutSas {
        epoch,
        records: records.into_iter().map(Arc::new).collect(),
    }
}

/// A state in which [`GW`] has epoch 1.
fn taken() -> State {
    let mut state = State::new();
    assert_eq!(take(&mut state, GW), Outcome::Epoch { epoch: 1 });
    state
}

fn identity(name: &str) -> Identity {
    Identity::Fqdn(name.into())
}

fn child(spi_in: u32, esn: bool) -> ChildRecord {
    ChildRecord {
        name: "net".into(),
        spi_in,
        spi_out: !spi_in,
        suite: EspSuite {
            encryption: Encryption::ChaCha20Poly1305,
            integrity: None,
            additional: Default::default(),
            group: None,
            esn,
            wesp: false,
        },
        key_in: Secret::new(vec![1; 36]),
        key_out: Secret::new(vec![2; 36]),
        mode: Mode::Tunnel,
        interface: None,
        local_ts: vec![],
        remote_ts: vec![],
        created: UnixMillis(0),
        rekey_at: None,
        expires_at: None,
        initiated: false,
        deadline: None,
        lowest_nonce: vec![3; 32],
        per_cpu: None,
        replaces: None,
        state: ChildState::Live,
    }
}

fn suite() -> IkeSuite {
    IkeSuite {
        encryption: Encryption::AesGcm16 { key_bits: 256 },
        integrity: None,
        additional: Default::default(),
        prf: Prf::HmacSha256,
        group: Group::Curve25519,
    }
}

fn keys() -> IkeKeys {
    let key = |n| Secret::new(vec![n; 36]);
    IkeKeys {
        d: key(1),
        ei: key(2),
        er: key(3),
        pi: key(4),
        pr: key(5),
    }
}

fn established(
    id: u64,
    revision: u64,
    who: &str,
    children: Vec<ChildRecord>,
    peer_vips: Vec<IpAddr>,
) -> Record {
    let phase = Phase::Established(Box::new(Established {
        suite: suite(),
        keys: keys(),
        local_id: identity("us.example"),
        remote_id: identity(who),
        initial_contact: false,
        authenticated: UnixMillis(0),
        full_transcript: false,
        initiated: false,
        reauth_at: None,
        successor: None,
        rekey_at: None,
        expires_at: None,
        peer_vips,
        has_dhcp_lease: false,
        our_vips: vec![],
        our_dns: None,
        message_id_sync: false,
        replay_counter_sync: false,
        children,
        follow_ups: Vec::new(),
        collision: None,
        sync_request: None,
        sync_answer: None,
        mobike: None,
        qcd: Default::default(),
        replaced_by: None,
        rekeys_paid_at: UnixMillis::default(),
        deadline: None,
        child_due: None,
        owed_deletes: Vec::new(),
        login: None,
        proof: Default::default(),
        resumed: None,
        resumption: None,
    }));
    record(id, revision, phase)
}

impl State {
    /// The way in which an SA was displaced by the latest entry, as its deadline tells.
    fn displaced(&self, id: SaId) -> Option<Displaced> {
        let deadline = self.ending(crate::SaKey::Ike(id))?;
        Some(match deadline.delete_at() {
            None => Displaced::Forgotten,
            Some(at) if at <= self.clock() => Displaced::DeleteNow,
            Some(_) => Displaced::DeleteLater,
        })
    }
}

fn closed(id: u64, revision: u64) -> Record {
    let closed = Tombstone {
        protection: None,
        reason: CloseReason::DeletedByPeer,
        expires_at: UnixMillis(0),
    };
    record(id, revision, Phase::Closed(Box::new(closed)))
}

fn record(id: u64, revision: u64, phase: Phase) -> Record {
    Record {
        id: SaId(id),
        gateway: GW,
        revision,
        role: Role::Responder,
        remote_spi: 7,
        connection: "c".into(),
        path: Path {
            transport: Transport::Udp,
            local: "192.0.2.1:500".parse().unwrap(),
            remote: "192.0.2.2:500".parse().unwrap(),
            nat_local: false,
            nat_remote: false,
        },
        fragmentation: false,
        created: UnixMillis(0),
        inbound: InboundWindow {
            next: 2,
            size: 1,
            answered: vec![CachedResponse {
                id: 1,
                response: vec![vec![9; 80]],
            }],
        },
        outbound: OutboundWindow::default(),
        succeeds: None,
        redirect: Default::default(),
        phase,
    }
}

/// Pending requests, starting at this Message ID.
fn pending<const N: usize>(id: u32, tasks: [RequestKind; N]) -> OutboundWindow {
    let request = |(id, task)| PendingRequest {
        id,
        datagrams: vec![vec![8; 40]],
        task,
        deleted: vec![],
    };
    let pending: Vec<PendingRequest> = (id..).zip(tasks).map(request).collect();
    OutboundWindow {
        next: pending.last().map_or(id, |p| p.id + 1),
        size: 4,
        pending,
    }
}

fn offer(spi_in: u32) -> ChildOffer {
    ChildOffer {
        name: "net".into(),
        spi_in,
        nonce: vec![4; 32],
        key: None,
        local_ts: vec![],
        remote_ts: vec![],
        transport: false,
        aggfrag: false,
        replaces: None,
    }
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn pool(name: &str, first: &str, last: &str) -> Pool {
    Pool::new(name, ip(first), ip(last))
}

fn set_pools(state: &mut State, pools: Vec<Pool>) {
    let policy = Arc::new(Policy {
        pools,
        ..Policy::default()
    });
    let expected = state.policy_version();
    assert_eq!(
        apply(
            state,
            Command::SetPolicy {
                author: String::new(),
                expected,
                policy
            }
        ),
        Outcome::Applied
    );
}

fn rotate(purpose: SecretPurpose, expected: u64, byte: u8) -> Command {
    Command::RotateSecret {
        purpose,
        expected,
        secret: Secret::new(vec![byte; 32]),
    }
}

fn declare(member: &str, incarnation: u128, grant_ms: u64) -> Command {
    let grant = std::time::Duration::from_millis(grant_ms);
    Command::DeclareLeaseTerms {
        member: member.into(),
        incarnation,
        terms: LeaseTerms {
            grant,
            overlap: grant / 2,
        },
    }
}
