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
    crypto::IkeKeys,
    identity::Identity,
    record::{ChildRecord, Established, Phase, Record},
    samples,
};
use evergate_model::{GatewayId, Secret, UnixMillis};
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
        keys: IkeKeys {
            d: secret(),
            ei: secret(),
            er: secret(),
            pi: secret(),
            pr: secret(),
        },
        local_id: Identity::Fqdn("us".into()),
        remote_id: Identity::Fqdn("peer".into()),
        ..samples::established(vec![child])
    };
    Record {
        gateway: GW,
        ..samples::record(id.into(), Phase::Established(Box::new(established)))
    }
}

fn child(id: u32, secret: impl Fn() -> Secret) -> ChildRecord {
    ChildRecord {
        spi_out: 1,
        key_in: secret(),
        key_out: secret(),
        ..samples::child(1000 + id)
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
