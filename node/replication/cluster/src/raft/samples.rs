//! One of each message of the cluster protocol that is encoded by position. Each release freezes
//! them, which also shows when a new version of openraft changes its types.

use super::{
    copy_guard::{Inquiry, Report},
    lease_heartbeat::{LeaseHeartbeat, LeaseHeartbeatAnswer},
    machine::ProposerProgress,
    member_list::MemberList,
    meta::{log_id, vote},
    renewals::Attachment,
    transport::{
        decode, encode,
        messages::{Canvass, HeartbeatAnswer},
    },
    types::{Membership, NodeId, ProposalBatch, RaftNode, SnapshotMeta, TypeConfig},
};
use bytes::Bytes;
use evergate_model::wire::Added;
use evergate_ownership::Promise;
use openraft::{
    Entry, EntryPayload,
    raft::{
        AppendEntriesRequest, SnapshotResponse, StreamAppendError, StreamAppendResult,
        TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteResponse,
    },
};
use serde::{Serialize, de::DeserializeOwned};
use std::{collections::BTreeMap, time::Duration};

/// A message's name, its encoding, and a function that says whether bytes decode as such a message.
pub type Sample = (&'static str, Vec<u8>, fn(&[u8]) -> bool);

/// The samples. Their content never changes.
pub fn samples() -> Vec<Sample> {
    [replication(), elections(), leases(), greetings()].concat()
}

fn sample<T: Serialize + DeserializeOwned>(name: &'static str, message: T) -> Sample {
    let bytes = encode(&message).expect("plain values into memory");
    (name, bytes.to_vec(), |bytes| decode::<T>(bytes).is_ok())
}

fn node(id: NodeId) -> RaftNode {
    RaftNode {
        name: format!("m{id}"),
        address: format!("192.0.2.{id}:4510"),
        keys: Vec::new(),
    }
}

/// A joint configuration with a learner.
fn joint() -> openraft::Membership<NodeId, RaftNode> {
    let nodes = BTreeMap::from([1, 2, 3, 4].map(|id| (id, node(id))));
    let voters = vec![[1, 2].into(), [1, 2, 3].into()];
    openraft::Membership::new(voters, nodes).expect("all voters are nodes")
}

fn membership() -> Membership {
    Membership::new(Some(log_id((5, 40))), joint())
}

fn replication() -> Vec<Sample> {
    let leader = vote((7, 2, true));
    let last = log_id((6, 300));
    let batch = ProposalBatch {
        member: 3,
        incarnation: (9 << 64) + 11,
        number: 12,
        sealed: Bytes::from_static(b"sealed"),
    };
    let entry = |index, payload| Entry {
        log_id: log_id((7, index)),
        payload,
    };
    let append = AppendEntriesRequest::<TypeConfig> {
        vote: leader,
        prev_log_id: Some(last),
        entries: vec![
            entry(301, EntryPayload::Blank),
            entry(302, EntryPayload::Normal(batch.clone())),
            entry(303, EntryPayload::Membership(joint())),
        ],
        leader_commit: Some(log_id((6, 299))),
    };
    let answers = [
        HeartbeatAnswer::Success,
        HeartbeatAnswer::PartialSuccess(Some(last)),
        HeartbeatAnswer::Conflict,
        HeartbeatAnswer::HigherVote(leader),
    ];
    let results: [StreamAppendResult<TypeConfig>; 3] = [
        Ok(Some(last)),
        Err(StreamAppendError::Conflict(last)),
        Err(StreamAppendError::HigherVote(leader)),
    ];
    let snapshot = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: membership(),
    };
    let installed = SnapshotResponse::<TypeConfig>::new(leader);
    let names = [
        "append-success",
        "append-partial",
        "append-conflict",
        "append-higher-vote",
    ];
    let answers = names.into_iter().zip(answers);
    let names = ["stream-success", "stream-conflict", "stream-higher-vote"];
    let results = names.into_iter().zip(results);
    let mut all = vec![
        sample("proposal", batch),
        sample("append", append),
        sample("snapshot-description", (leader, snapshot)),
        sample("snapshot-answer", installed),
    ];
    all.extend(answers.map(|(name, answer)| sample(name, answer)));
    all.extend(results.map(|(name, result)| sample(name, result)));
    all
}

fn elections() -> Vec<Sample> {
    type Transferred = TransferLeaderResponse<TypeConfig>;
    let leader = vote((7, 2, true));
    let candidate = vote((8, 3, false));
    let last = Some(log_id((6, 300)));
    let request = Canvass {
        vote: candidate,
        last_log_id: last,
        is_transfer: true,
    };
    let answer = VoteResponse::<TypeConfig>::new(candidate, last, true);
    let transfer = TransferLeaderRequest::<TypeConfig>::new(leader, 3, last);
    let outdated = TransferLeaderError::VoteChanged {
        expected: leader,
        actual: candidate,
    };
    let lagging = TransferLeaderError::LogNotFlushed {
        expected: last,
        actual: None,
    };
    vec![
        sample("vote", request),
        sample("vote-answer", answer),
        sample("transfer", transfer),
        sample::<Transferred>("transfer-done", Ok(())),
        sample::<Transferred>("transfer-outdated", Err(outdated)),
        sample::<Transferred>("transfer-lagging", Err(lagging)),
    ]
}

fn leases() -> Vec<Sample> {
    let heartbeat = LeaseHeartbeat {
        vote: vote((7, 2, true)),
        rank: 1,
        successors: 4,
    };
    let answer = LeaseHeartbeatAnswer {
        lasts: Duration::from_millis(100),
        promises: vec![("m1".to_owned(), Duration::from_millis(250))],
    };
    let promise = Promise {
        lasts: Duration::from_millis(300),
        vote_held_for: Duration::from_millis(20),
        free_since: Duration::from_secs(3),
    };
    let offer = Added(Some(Attachment::Offer(Duration::from_millis(20))));
    let grant = Added(Some(Attachment::Grant(vec![1, 2])));
    let request = (None::<LeaseHeartbeatAnswer>, Added(Some(vec![3_u8, 4])));
    vec![
        sample("lease-heartbeat", heartbeat),
        sample("lease-heartbeat-offer", (heartbeat, offer)),
        sample("lease-heartbeat-grant", (heartbeat, grant)),
        sample("lease-heartbeat-request", request),
        sample("lease-heartbeat-answer", answer),
        sample("promise-request", Some(log_id((5, 40)))),
        sample("promise", Some(promise)),
    ]
}

fn greetings() -> Vec<Sample> {
    let report = Report {
        process: 77,
        committed: Some(log_id((6, 299))),
        progress: Some(ProposerProgress {
            incarnation: (9 << 64) + 11,
            last: 12,
        }),
    };
    let founders = (vec![node(1), node(2), node(3)], vec!["m3".to_owned()]);
    vec![
        sample("founders", founders),
        sample("member-list", MemberList::of(&membership())),
        sample("inquiry-address", Inquiry::Address(77)),
        sample("inquiry-disk", Inquiry::Disk),
        sample("inquiry-rolled-back", Inquiry::RolledBack),
        sample("inquiry-report", report),
    ]
}
