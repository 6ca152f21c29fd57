//! A cluster in one process.

use evergate_cluster::{
    Replica, ReplicaConfig,
    raft::{InterconnectSource, JoinConfig, JoinError, RaftConfig},
};
use evergate_interconnect::{JoinToken, TlsCredentials};
use evergate_model::{GatewayId, UnixMillis};
use evergate_ownership::election::{ElectionTiming, RaftNode};
use evergate_provision::pki;
use evergate_state::{Command, Outcome, State};
use evergate_store::{ClusterKey, Storage};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, TcpListener},
    sync::atomic::{AtomicU16, AtomicU64, Ordering},
    time::{Duration, Instant},
};
use tempfile::TempDir;

/// Long enough for a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

/// A loopback address unique to this lab, so that nothing else takes a stopped member's port.
fn own_address() -> Ipv4Addr {
    static LABS: AtomicU16 = AtomicU16::new(0);
    let [a, b] = LABS.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    Ipv4Addr::new(127, 100, a, b)
}

pub(super) struct Lab {
    dir: TempDir,
    pub(super) authority: pki::PemPair,
    pub(super) members: Vec<RaftNode>,
    listeners: Vec<Option<TcpListener>>,
    pub(super) snapshot_entries: u64,
    pub(super) arbiters: BTreeSet<String>,
    timing: ElectionTiming,
    /// The credentials of each name and role, since a member is its key.
    issued: RefCell<BTreeMap<(String, bool), TlsCredentials>>,
}

impl Lab {
    pub(super) fn new(count: usize) -> Self {
        let address = own_address();
        let listeners: Vec<_> = (0..count)
            .map(|_| TcpListener::bind((address, 0)).unwrap())
            .collect();
        let members = listeners
            .iter()
            .enumerate()
            .map(|(n, l)| RaftNode {
                name: format!("m{n}"),
                address: l.local_addr().unwrap().to_string(),
                keys: Vec::new(),
            })
            .collect();
        Self {
            dir: tempfile::tempdir().unwrap(),
            authority: pki::authority().unwrap(),
            members,
            listeners: listeners.into_iter().map(Some).collect(),
            snapshot_entries: 100_000,
            arbiters: BTreeSet::new(),
            issued: RefCell::default(),
            timing: ElectionTiming {
                heartbeat: Duration::from_millis(50),
                election_min: Duration::from_millis(200),
                election_max: Duration::from_millis(400),
            },
        }
    }

    /// A lab whose leader survives brief machine stalls.
    pub(super) fn patient(count: usize) -> Self {
        Self {
            timing: ElectionTiming {
                heartbeat: Duration::from_millis(50),
                election_min: Duration::from_secs(1),
                election_max: Duration::from_secs(2),
            },
            ..Self::new(count)
        }
    }

    /// The credentials that the member of this name has.
    pub(super) fn credentials(&self, name: &str) -> TlsCredentials {
        let mut issued = self.issued.borrow_mut();
        let known = issued.entry((name.to_owned(), self.arbiters.contains(name)));
        known.or_insert_with(|| self.new_credentials(name)).clone()
    }

    /// Credentials for this name with another key.
    pub(super) fn new_credentials(&self, name: &str) -> TlsCredentials {
        match self.arbiters.contains(name) {
            true => trusting(
                &self.authority,
                pki::issue_arbiter(&self.authority, name).unwrap(),
            ),
            false => credentials(&self.authority, &self.authority, name),
        }
    }

    pub(super) fn config(&mut self, n: usize) -> RaftConfig {
        let now = AtomicU64::new(1_000_000);
        let address = self.members[n].address.clone();
        // After a restart the address may still be in use for a moment.
        let listener = self.listeners[n].take().unwrap_or_else(|| {
            let begin = Instant::now();
            loop {
                match TcpListener::bind(&address) {
                    Ok(listener) => break listener,
                    Err(e) => assert!(begin.elapsed() < LIMIT, "{e}"),
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        let key = if self.arbiters.contains(&self.members[n].name) {
            0
        } else {
            7
        };
        RaftConfig {
            replica: ReplicaConfig {
                snapshot_entries: self.snapshot_entries,
                tick: Duration::from_millis(10),
                ..ReplicaConfig::new(ClusterKey::from_bytes([key; 32]), move || {
                    UnixMillis(now.fetch_add(5, Ordering::Relaxed))
                })
            },
            storage: Storage::Directory(self.dir.path().join(format!("m{n}"))),
            name: format!("m{n}"),
            interconnect: Some(InterconnectSource::Tcp(vec![listener], Vec::new())),
            members: self.members.clone(),
            arbiters: self.arbiters.clone(),
            may_found: true,
            join: None,
            credentials: Some(self.credentials(&format!("m{n}"))),
            timing: self.timing,
        }
    }

    /// Configuration for joining a cluster that the first member formed alone, via the given
    /// members and with a token.
    pub(super) fn joiner(
        &mut self,
        n: usize,
        ask: &[usize],
        token: Option<JoinToken>,
    ) -> RaftConfig {
        let addresses = ask.iter().map(|m| self.members[*m].address.clone());
        let addresses = addresses.collect();
        RaftConfig {
            members: Vec::new(),
            join: Some(JoinConfig {
                addresses,
                token,
                pins: Vec::new(),
            }),
            ..self.config(n)
        }
    }

    pub(super) async fn start(&mut self, n: usize) -> Result<Replica, JoinError> {
        let config = self.config(n);
        Replica::join(config).await
    }

    /// Starts all members concurrently.
    pub(super) async fn start_all(&mut self) -> Vec<Replica> {
        let starts: Vec<_> = (0..self.members.len())
            .map(|n| Replica::join(self.config(n)))
            .collect();
        let started = tokio::time::timeout(LIMIT, futures::future::join_all(starts)).await;
        started
            .expect("members start in time")
            .into_iter()
            .map(Result::unwrap)
            .collect()
    }

    /// Copies the directory of a member that does not run.
    pub(super) fn copy(&self, from: &str, to: &str) {
        let mut cp = std::process::Command::new("cp");
        cp.current_dir(self.dir.path()).args(["-a", from, to]);
        assert!(cp.status().unwrap().success());
    }

    pub(super) fn wipe(&self, n: usize) {
        std::fs::remove_dir_all(self.dir.path().join(format!("m{n}"))).unwrap();
    }
}

/// Credentials issued by one CA, for a member that trusts another.
pub(super) fn credentials(
    believed: &pki::PemPair,
    by: &pki::PemPair,
    name: &str,
) -> TlsCredentials {
    trusting(believed, pki::issue(by, name).unwrap())
}

fn trusting(believed: &pki::PemPair, pair: pki::PemPair) -> TlsCredentials {
    TlsCredentials {
        crl: None,
        authority: believed.certificate.clone().into_bytes(),
        certificate: pair.certificate.into_bytes(),
        key: pair.key.as_bytes().to_vec().into(),
    }
}

/// As if by `kill -9`; returns when the directory can be used again.
pub(super) async fn kill(replica: Replica) {
    let mut ended = replica.ended();
    replica.abort();
    within(ended.wait_for(|e| *e)).await.unwrap();
}

/// Commands for the nth assignment of a gateway. They are refused unless exactly the preceding ones
/// were applied, which detects loss, duplication and reordering.
pub(super) fn taking(gateway: u32, nth: u32) -> Vec<Command> {
    vec![
        Command::RegisterMember {
            member: "m".into(),
            incarnation: 1,
        },
        Command::AssignGateway {
            gateway: GatewayId(gateway),
            member: "m".into(),
            incarnation: 1,
            expected_epoch: nth - 1,
        },
    ]
}

pub(super) fn check(outcomes: &[Outcome], nth: u32) {
    assert_eq!(outcomes.last(), Some(&Outcome::Epoch { epoch: nth }));
}

pub(super) async fn take(replica: &Replica, gateway: u32, nth: u32) {
    let outcomes = within(replica.propose(taking(gateway, nth))).await.unwrap();
    check(&outcomes, nth);
}

pub(super) async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(LIMIT, future).await.expect("in time")
}

/// Waits until all agree on a leader, and returns its index.
pub(super) async fn leader(replicas: &[&Replica]) -> usize {
    within(async {
        loop {
            let leaders: Vec<_> = replicas
                .iter()
                .map(|r| r.cluster().leader().borrow().clone())
                .collect();
            if let Some(Some(first)) = leaders.first()
                && leaders.iter().all(|l| l.as_ref() == Some(first))
                && let Some(at) = replicas.iter().position(|r| r.cluster().id() == first.id)
            {
                break at;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await
}

pub(super) fn snapshot(replica: &Replica) -> Vec<u8> {
    replica.read(State::to_snapshot)
}

/// Waits until all have applied the same, and compares their states byte by byte.
pub(super) async fn same(replicas: &[&Replica]) {
    within(async {
        loop {
            let applied: Vec<u64> = replicas.iter().map(|r| r.stats().applied).collect();
            let states: Vec<_> = replicas.iter().map(|r| snapshot(r)).collect();
            if applied.windows(2).all(|p| p[0] == p[1]) && states.windows(2).all(|p| p[0] == p[1]) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

/// The epoch of a gateway, which is how often it was taken.
pub(super) fn epoch(replica: &Replica, gateway: u32) -> u32 {
    replica.read(|state| state.gateway(GatewayId(gateway)).map_or(0, |g| g.epoch))
}
