//! Rules one by one, and properties over random histories.

mod abilities;
mod acme;
mod administration;
mod assignments;
mod calendar;
mod census;
mod console;
mod devices;
mod endings;
mod enrolments;
mod exposure;
mod formats;
mod former_owners;
mod generations;
mod host_keys;
mod key_uses;
mod keys;
mod leases;
mod load;
mod logins;
mod makers;
mod moves;
mod ownership;
mod people;
mod pki;
mod properties;
mod revocations;
mod rights;
mod rules;
mod second_format;
mod secrets;
mod sessions;
mod staging;
mod tickets;
mod unique;
mod user_records;
mod users;
mod versions;
mod widening;

use crate::{Command, Entry, FormatVersion, LeaseTerms, Outcome, SecretPurpose, State};
use evergate_ike::{
    crypto::{IkeKeys, IkeSuite},
    identity::Identity,
    policy::{Policy, Pool},
    record::{
        ChildOffer, ChildRecord, CloseReason, Established, OutboundWindow, PendingRequest, Phase,
        Record, RequestKind, Tombstone,
    },
    sa::Displaced,
    samples,
};
use evergate_model::{GatewayId, SaId, Secret, UnixMillis};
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

/// A state after a snapshot, which must give the same in its own format and in the latest.
fn restored(state: &State) -> State {
    let read = State::from_snapshot(&state.to_snapshot()).unwrap();
    let mut latest = state.clone();
    latest.body.format_version = FormatVersion::LATEST;
    let mut latest = State::from_snapshot(&latest.to_snapshot()).unwrap();
    latest.body.format_version = read.format_version();
    assert!(latest == read);
    read
}

/// A sample of this crate that release 0.2.0 has frozen.
pub(crate) fn frozen(name: &str) -> Vec<u8> {
    let samples = evergate_testkit::frozen::root().join("0.2.0/samples/state");
    std::fs::read(samples.join(name).with_extension("bin")).unwrap()
}

pub(crate) fn announce(member: &str, incarnation: u128, version: u16) -> Command {
    Command::AnnounceFormatVersion {
        member: member.into(),
        incarnation,
        version: FormatVersion(version),
    }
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
    let mut child = samples::child(spi_in);
    child.suite.esn = esn;
    child
}

fn suite() -> IkeSuite {
    samples::established(vec![]).suite
}

fn keys() -> IkeKeys {
    samples::established(vec![]).keys
}

fn established(
    id: u64,
    revision: u64,
    who: &str,
    children: Vec<ChildRecord>,
    peer_vips: Vec<IpAddr>,
) -> Record {
    let phase = Phase::Established(Box::new(Established {
        remote_id: identity(who),
        peer_vips,
        ..samples::established(children)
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
        gateway: GW,
        revision,
        ..samples::record(id, phase)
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
