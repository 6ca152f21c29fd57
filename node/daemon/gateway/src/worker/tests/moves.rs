//! Moves of SAs to a sibling gateway.

use super::{
    agree,
    lab::{A, B, Host, until},
    rekey_child, tunnel,
};
use crate::moves::{ReleasedSas, adopt, release};
use evergate_ike::{
    policy::{GatewayConfig, Policy},
    wire::{ExchangeType, Header},
};
use evergate_model::GatewayId;
use evergate_state::{Command, Outcome, SaKey};
use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// A gateway and its epoch.
const SIBLING: (GatewayId, u32) = (GatewayId(1), 1);

/// Gives the host's gateway a sibling at another member, which does not serve it yet.
fn add_sibling(host: &Host) {
    let gateway = |id: GatewayId| GatewayConfig {
        id,
        name: format!("g{}", id.0),
        outer: vec![B.parse::<IpAddr>().unwrap().into()],
        inner: vec![],
        forwarded: None,
        hook: None,
        shared: true,
    };
    let set = host.service.parts.log.read(|state| {
        Command::unguarded_policy(
            state.policy_version(),
            Arc::new(Policy {
                gateways: [host.service.gateway, SIBLING.0].map(gateway).into(),
                ..Policy::clone(state.policy())
            }),
        )
    });
    let register = Command::RegisterMember {
        member: "n".into(),
        incarnation: 1,
    };
    let assign = Command::AssignGateway {
        gateway: SIBLING.0,
        member: "n".into(),
        incarnation: 1,
        expected_epoch: 0,
    };
    for command in [set, register, assign] {
        let outcome = host.disk.commit(command).unwrap();
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }
}

/// Releases the only SA as soon as it is quiet.
async fn released(host: &Host) -> ReleasedSas {
    let only = BTreeMap::from([(host.only().0, Duration::ZERO)]);
    for _ in 0..2000 {
        let sas = release(&host.service, &only).await;
        if !sas.records().is_empty() {
            return sas;
        }
        sleep(Duration::from_millis(10)).await;
    }
    panic!("the SA is never quiet");
}

#[tokio::test]
async fn a_sibling_goes_on_with_other_sequence_numbers_and_ivs() {
    for is_served_first in [true, false] {
        let (net, a, b) = tunnel().await;
        add_sibling(&b);
        let serve = || b.spare(&net, 0).serve(SIBLING);
        let early = is_served_first.then(serve);
        let sas = released(&b).await;
        assert!(sas.commit(SIBLING).await && sas.have_moved());
        sas.leave(|| assert!(b.sending().is_empty()));
        let sibling = early.unwrap_or_else(serve);
        adopt(&sibling.service);
        adopt(&sibling.service);
        let [before, after] = [&b, &sibling].map(|host| host.plane.reservations.lock().clone());
        assert_eq!(after.len(), 1, "the Child SA is installed once");
        assert_eq!(after[0].1.start, before[0].1.end);

        sibling.listen(&net);
        rekey_child(&a, a.only().1).await.unwrap();
        agree(&a, &sibling).await;
        let is_rekey =
            |m: &Vec<u8>| Header::parse(m).unwrap().exchange == ExchangeType::CREATE_CHILD_SA;
        let response = net.sent_by(B).into_iter().find(is_rekey).unwrap();
        // The IV follows the headers of the message and of the Encrypted payload.
        assert_eq!(response[32..35], [0x80, 0, 0]);
    }
}

#[tokio::test]
async fn a_request_waits_for_a_refused_move_and_is_answered() {
    let (net, a, b) = tunnel().await;
    let sas = released(&b).await;
    let before = [A, B].map(|end| net.sent_by(end).len());
    let refuse = async {
        until("the request is sent", || net.sent_by(A).len() > before[0]).await;
        assert!(!sas.commit(SIBLING).await);
        assert_eq!(net.sent_by(B).len(), before[1]);
        sas.stay();
    };
    let (rekeyed, ()) = tokio::join!(rekey_child(&a, a.only().1), refuse);
    rekeyed.unwrap();
    agree(&a, &b).await;
}

#[tokio::test]
async fn an_undecided_move_delays_a_handover_but_no_deadline() {
    let (_net, _a, b) = tunnel().await;
    let sas = released(&b).await;
    let terminate = Command::Terminate(vec![SaKey::Ike(b.only().0)]);
    b.disk.commit(terminate).unwrap();
    until("the Child SA has stopped", || b.sending().is_empty()).await;
    assert!(timeout(Duration::from_millis(50), b.stop()).await.is_err());
    sas.stay();
    b.stop().await;
}
