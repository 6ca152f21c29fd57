//! Forwarding of operator requests between members.

use super::lab::{Lab, kill, leader, within};
use evergate_cluster::{
    Replica,
    raft::{ClusterError, testing::Caller},
};
use evergate_proto::{
    admin::{RekeyRequest, RekeyResponse, rekey_request::Target},
    forward::{CallReply, CallRequest, Refusal, call_reply::Result as Answer, call_request::Call},
};
use futures::FutureExt;
use std::{sync::Arc, time::Duration};
use tonic::Code;

const DEADLINE: Duration = Duration::from_secs(20);

fn rekey(ike: u64) -> CallRequest {
    CallRequest {
        call: Some(Call::Rekey(RekeyRequest {
            target: Some(Target::Ike(ike)),
            reauth: false,
        })),
    }
}

/// Echoes the requested number, or refuses and names the caller.
async fn answer(from: String, request: CallRequest) -> CallReply {
    let result = match request.call {
        Some(Call::Rekey(RekeyRequest {
            target: Some(Target::Ike(spi)),
            ..
        })) if spi != 0 => Answer::Rekey(RekeyResponse { spi }),
        _ => Answer::Refusal(Refusal {
            code: 5,
            message: from,
        }),
    };
    CallReply {
        result: Some(result),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_has_another_do_something_and_unknown_peers_cannot() {
    let mut lab = Lab::new(3);
    let mut replicas = lab.start_all().await;
    leader(&replicas.iter().collect::<Vec<_>>()).await;
    let cluster = |r: &Replica| r.cluster().clone();
    let a = cluster(&replicas[0]);
    let c = cluster(&replicas[2]);

    // Retry: the one-second connect timeout is short on a slow machine.
    let starting = |e: &ClusterError| e.to_string().contains("is starting");
    within(async {
        while !starting(&a.forward("m2", rekey(7), DEADLINE).await.unwrap_err()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    c.on_forward(Arc::new(|from, request| answer(from, request).boxed()));
    let reply = a.forward("m2", rekey(7), DEADLINE).await.unwrap();
    assert_eq!(reply.result, Some(Answer::Rekey(RekeyResponse { spi: 7 })));
    let reply = a.forward("m2", rekey(0), DEADLINE).await.unwrap();
    let Some(Answer::Refusal(refusal)) = reply.result else {
        panic!("{reply:?}");
    };
    assert_eq!((refusal.code, refusal.message.as_str()), (5, "m0"));

    let nobody = a.forward("m9", rekey(7), DEADLINE).await.unwrap_err();
    assert!(matches!(nobody, ClusterError::NoSuchMember(_)), "{nobody}");
    // Certified by our CA, but not a member.
    let eve = Caller::new(&lab.credentials("eve"), "eve").unwrap();
    let refused = within(async {
        loop {
            let refused = eve.forward(&lab.members[2], rekey(7), DEADLINE).await;
            let refused = refused.unwrap_err().code();
            if !matches!(refused, Code::Unavailable | Code::DeadlineExceeded) {
                break refused;
            }
        }
    })
    .await;
    assert_eq!(refused, Code::PermissionDenied);

    drop(c);
    kill(replicas.remove(2)).await;
    let gone = within(a.forward("m2", rekey(7), DEADLINE)).await;
    assert!(matches!(gone, Err(ClusterError::Failed(_))), "{gone:?}");
}
