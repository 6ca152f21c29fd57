//! Quick crash detection (RFC 6290): who is given a token.

use super::*;
use crate::admission::counters::IkeDrop;
use evergate_ike::record::{AnyPhase, CollidingRekey, Record};
use evergate_model::{Endpoints, GatewayId};
use evergate_state::{Command, Outcome};

/// An SPI that no SA has.
const GONE: u64 = 7;

fn at(host: &str) -> SocketAddr {
    SocketAddr::new(host.parse().unwrap(), 500)
}

/// Gives `b` a protected request with these SPIs, as a worker without the SA does.
fn ask(net: &Net, b: &Host, spi_i: u64, spi_r: u64) -> IkeDrop {
    let mut request = net.sent_by(A)[1].clone();
    request[..8].copy_from_slice(&spi_i.to_be_bytes());
    request[8..16].copy_from_slice(&spi_r.to_be_bytes());
    b.service
        .unknown_ike_spi(&request, Endpoints::udp(at(B), at(A)))
}

/// The responder's SPIs for which `b` has sent a token in the clear.
fn revealed(net: &Net) -> Vec<u64> {
    let is_token = |p: &Payload| matches!(p, Payload::Notify(n) if n.kind == NotifyType::QCD_TOKEN);
    let sent = net.sent_by(B);
    let messages = sent.iter().map(|bytes| Message::parse(bytes).unwrap());
    let with_token = messages.filter(|m| m.payloads.iter().any(is_token));
    with_token.map(|m| m.header.responder_spi).collect()
}

/// Commits an SA on another gateway, with a second one held in a rekey collision.
fn commit_elsewhere(b: &Host, id: u64, colliding: u64) {
    let gateway = GatewayId(1);
    let template = Record::clone(&b.established()[0]);
    let mut record = Record {
        id: SaId(colliding),
        gateway,
        revision: 1,
        ..template
    };
    let collision = CollidingRekey {
        record: record.clone(),
        lowest_nonce: Vec::new(),
    };
    record.id = SaId(id);
    let established = record.phase.established_mut().unwrap();
    established.children.clear();
    established.initial_contact = false;
    established.collision = Some(Box::new(collision));
    let assign = Command::AssignGateway {
        gateway,
        member: "m".into(),
        incarnation: 1,
        expected_epoch: 0,
    };
    b.disk.commit(assign).unwrap();
    let put = Command::PutSas {
        epoch: 1,
        records: vec![Arc::new(record)],
    };
    assert_eq!(b.disk.commit(put).unwrap(), Outcome::Applied);
}

#[tokio::test]
async fn no_token_is_sent_for_an_sa_of_any_gateway() {
    let (net, _a, b) = tunnel().await;
    let own = b.only().0.0;
    // These two reach this member's state only while their requests wait.
    for spi in [100, 101] {
        assert_eq!(ask(&net, &b, 1, spi), IkeDrop::UnknownSpi);
    }
    commit_elsewhere(&b, 100, 101);
    for spi in [own, 100, 101] {
        assert_eq!(ask(&net, &b, 1, spi), IkeDrop::Misdirected);
        assert_eq!(ask(&net, &b, spi, 1), IkeDrop::Misdirected);
    }
    ask(&net, &b, 1, GONE);
    until("the last is answered", || revealed(&net).contains(&GONE)).await;
    assert_eq!(revealed(&net), [GONE]);
}

#[tokio::test]
async fn no_token_is_sent_from_a_former_epoch_or_without_the_log() {
    let faults: [fn(&Host); 2] = [|b| _ = b.disk.take("other"), |b| b.disk.fill()];
    for fault in faults {
        let (net, _a, b) = tunnel().await;
        fault(&b);
        ask(&net, &b, 1, GONE);
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(revealed(&net).is_empty());
    }
}

#[tokio::test]
async fn one_esp_packet_ends_an_sa_that_the_gateway_has_removed() {
    let (net, a, b) = tunnel().await;
    let (sa, spi) = b.only();
    b.kill(&net).await;
    let remove = Command::RemoveSas {
        gateway: b.service.gateway,
        epoch: b.service.epoch,
        sas: vec![sa],
    };
    b.disk.commit(remove).unwrap();
    let b = b.killed_and_started(&net).await;
    b.service.unknown_esp_spi(spi, at(B), at(A));
    until("the peer has let go", || a.established().is_empty()).await;
}

#[tokio::test]
async fn a_hint_must_have_the_spi_and_the_address_of_the_peer() {
    let (net, a, b) = tunnel().await;
    let spi = b.only().1;
    net.send(at(B), at(A), &sa::invalid_spi(!spi));
    net.send(at("192.0.2.66"), at(A), &sa::invalid_spi(spi));
    let drops = &a.service.parts.admission.drops;
    until("both are dropped", || {
        drops.nonzero().eq([("unknown_spi", 2)])
    })
    .await;
}
