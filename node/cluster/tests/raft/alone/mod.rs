//! A standalone replica on failing stores and damaged files. It runs the same code as a cluster
//! member.

mod damage;
mod replica;
mod rotation;
mod secrecy;

use evergate_cluster::{
    Replica, ReplicaConfig,
    raft::{JoinError, RaftConfig, testing::purged},
};
use evergate_ike::{
    crypto::{Encryption, EspSuite, Group, IkeKeys, IkeSuite, Prf},
    identity::Identity,
    record::{
        CachedResponse, ChildRecord, ChildState, Established, InboundWindow, OutboundWindow, Path,
        Phase, Record, Role,
    },
};
use evergate_model::{GatewayId, Mode, SaId, Secret, Transport, UnixMillis};
use evergate_state::{Command, Outcome};
use evergate_store::{ClusterKey, Disk, Storage};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

const GW: GatewayId = GatewayId(1);

/// A configuration whose clock advances slightly on every read.
fn config() -> ReplicaConfig {
    let now = AtomicU64::new(1_000_000);
    ReplicaConfig {
        tick: Duration::from_millis(10),
        ..ReplicaConfig::new(ClusterKey::from_bytes([7; 32]), move || {
            UnixMillis(now.fetch_add(5, Ordering::Relaxed))
        })
    }
}

async fn open(config: ReplicaConfig, storage: Storage) -> Result<Replica, JoinError> {
    Replica::join(RaftConfig::single(config, storage, "a")).await
}

async fn open_dir(config: ReplicaConfig, dir: &std::path::Path) -> Result<Replica, JoinError> {
    open(config, Storage::Directory(dir.to_owned())).await
}

async fn on_disk(disk: &Disk) -> Replica {
    open(config(), Storage::Memory(disk.clone())).await.unwrap()
}

/// The gateway is assigned to the process of [`register`].
fn assign(expected_epoch: u32) -> Command {
    Command::AssignGateway {
        gateway: GW,
        member: "a".into(),
        incarnation: 1,
        expected_epoch,
    }
}

fn register() -> Command {
    Command::RegisterMember {
        member: "a".into(),
        incarnation: 1,
    }
}

async fn taken(replica: &Replica) -> u32 {
    let assign = assign(replica.read(|s| s.epoch(GW)));
    let outcome = replica.propose(vec![register(), assign]).await.unwrap();
    let [Outcome::Applied, Outcome::Epoch { epoch }] = outcome[..] else {
        panic!("{outcome:?}")
    };
    epoch
}

fn put(epoch: u32, record: Record) -> Command {
    Command::PutSas {
        epoch,
        records: vec![Arc::new(record)],
    }
}

/// A new SA with one Child SA; all of its secrets are this text.
fn sa(id: u32, secret: &[u8]) -> Record {
    let secret = || Secret::new(secret.to_vec());
    let child = child(id, secret);
    let established = Established {
        suite: IkeSuite {
            encryption: Encryption::AesGcm16 { key_bits: 256 },
            integrity: None,
            additional: Default::default(),
            prf: Prf::HmacSha256,
            group: Group::Curve25519,
        },
        keys: IkeKeys {
            d: secret(),
            ei: secret(),
            er: secret(),
            pi: secret(),
            pr: secret(),
        },
        local_id: Identity::Fqdn("us".into()),
        remote_id: Identity::Fqdn("peer".into()),
        initial_contact: false,
        authenticated: UnixMillis(0),
        full_transcript: false,
        initiated: false,
        reauth_at: None,
        successor: None,
        rekey_at: None,
        expires_at: None,
        peer_vips: vec![],
        has_dhcp_lease: false,
        our_vips: vec![],
        our_dns: None,
        message_id_sync: false,
        replay_counter_sync: false,
        children: vec![child],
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
    };
    Record {
        id: SaId(id.into()),
        gateway: GW,
        revision: 1,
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
        phase: Phase::Established(Box::new(established)),
    }
}

fn child(id: u32, secret: impl Fn() -> Secret) -> ChildRecord {
    ChildRecord {
        name: "net".into(),
        spi_in: 1000 + id,
        spi_out: 1,
        suite: EspSuite {
            encryption: Encryption::ChaCha20Poly1305,
            integrity: None,
            additional: Default::default(),
            group: None,
            esn: true,
            wesp: false,
        },
        key_in: secret(),
        key_out: secret(),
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

/// Waits for a snapshot, which is written in the background.
async fn snapshot_written(replica: &Replica) {
    let written = async {
        while purged(replica.cluster()).is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), written)
        .await
        .expect("there is a snapshot");
}

fn snapshot(replica: &Replica) -> Vec<u8> {
    replica.read(evergate_state::State::to_snapshot)
}
