//! Session resumption with real workers and the replicated state.

use super::*;
use evergate_ike::record::{AnyPhase, CloseReason, Record, TicketState, Tombstone};
use evergate_model::{Secret, UnixMillis};
use evergate_state::{Command, Outcome, SecretPurpose};

async fn commit(host: &Host, command: Command) {
    let outcome = host.service.parts.log.propose(command).await;
    assert_eq!(outcome.unwrap(), Outcome::Applied);
}

async fn rotate(host: &Host, times: usize) {
    let purpose = SecretPurpose::Tickets;
    for _ in 0..times {
        let expected = host
            .service
            .parts
            .log
            .read(|s| s.secrets().of(purpose).serial());
        let secret = Secret::new(expected.to_be_bytes().to_vec());
        commit(
            host,
            Command::RotateSecret {
                purpose,
                expected,
                secret,
            },
        )
        .await;
    }
}

/// A client with a ticket and a virtual address, and its gateway.
async fn ticketed() -> (Arc<Net>, Host, Host) {
    let net = Arc::new(Net::default());
    let dynamic = |text: String| text.replace(&format!("_ts = ['{A}']"), "_ts = ['dynamic']");
    let client = config(
        A,
        B,
        "session_resumption = true\nunique = 'never'\nvips = ['0.0.0.0']",
    );
    let gateway = config(B, A, "session_resumption = true\npools = ['p']");
    let a = Host::start(&net, A, &dynamic(client)).await;
    let b = Host::start(
        &net,
        B,
        &dynamic(gateway + "[pools.p]\naddrs = '10.3.0.0/24'"),
    )
    .await;
    rotate(&b, 1).await;
    up(&a).await.unwrap();
    (net, a, b)
}

/// The client gives up on its SA, and restarts.
async fn interrupt(net: &Arc<Net>, client: Host) -> Host {
    let mut record = Record::clone(&client.established()[0]);
    record.revision += 1;
    record.phase = Phase::Closed(Box::new(Tombstone {
        protection: None,
        reason: CloseReason::PeerSilent,
        expires_at: UnixMillis(0),
    }));
    let epoch = client.service.epoch;
    let records = vec![Arc::new(record)];
    commit(&client, Command::PutSas { epoch, records }).await;
    client.killed_and_started(net).await
}

async fn reconnect(net: &Arc<Net>, client: Host) -> Host {
    let client = interrupt(net, client).await;
    up(&client).await.unwrap();
    assert!(
        client
            .service
            .parts
            .log
            .read(|s| s.held_ticket("c").is_none())
    );
    client
}

fn is_resumed(host: &Host) -> bool {
    host.established()[0]
        .phase
        .established()
        .unwrap()
        .resumed
        .is_some()
}

fn counted_once(host: &Host, reason: &str) -> bool {
    let mut drops = host.service.parts.admission.drops.nonzero();
    drops.any(|counted| counted == (reason, 1))
}

#[tokio::test]
async fn a_client_gets_its_address_back_and_a_replay_gets_nothing() {
    let (net, a, b) = ticketed().await;
    let addresses = a.established()[0].our_vips().to_vec();
    let a = reconnect(&net, a).await;
    agree(&a, &b).await;
    assert!(is_resumed(&a));
    assert_eq!(a.established()[0].our_vips(), addresses);

    let presents =
        |m: &Vec<u8>| Header::parse(m).unwrap().exchange == ExchangeType::IKE_SESSION_RESUME;
    let request = net.sent_by(A).into_iter().find(presents).unwrap();
    let [from, to] = [(A, 501), (B, 500)].map(|(ip, port)| (ip.parse::<IpAddr>().unwrap(), port));
    net.send(from.into(), to.into(), &request);
    until("the replay is refused", || counted_once(&b, "ticket_spent")).await;
}

#[tokio::test]
async fn a_ticket_outlasts_four_rotations_of_its_key() {
    let (net, a, b) = ticketed().await;
    rotate(&b, 4).await;
    let a = reconnect(&net, a).await;
    assert!(is_resumed(&a));
    rotate(&b, 5).await;
    let a = reconnect(&net, a).await;
    assert!(!is_resumed(&a) && counted_once(&b, "ticket_invalid"));
}

#[tokio::test]
async fn a_ticket_for_somebody_else_is_counted() {
    let (net, a, b) = ticketed().await;
    let mut record = Record::clone(&a.established()[0]);
    record.revision += 1;
    let resumption = &mut record.phase.established_mut().unwrap().resumption;
    if let TicketState::Held { ticket, .. } = &mut resumption.as_mut().unwrap().ticket {
        // An identity with the same secret, or the client would not present the ticket.
        ticket.session.local_id = "b.test".parse().unwrap();
    }
    let epoch = a.service.epoch;
    let records = vec![Arc::new(record)];
    commit(&a, Command::PutSas { epoch, records }).await;
    let a = reconnect(&net, a).await;
    assert!(!is_resumed(&a) && counted_once(&b, "ticket_mismatch"));
}

#[tokio::test]
async fn a_ticket_that_is_spent_during_the_commit_is_refused_at_once() {
    let (net, a, b) = ticketed().await;
    b.disk.overtake_with(Command::RemoveSas {
        gateway: b.service.gateway,
        epoch: b.service.epoch,
        sas: vec![b.only().0],
    });
    let a = interrupt(&net, a).await;
    // A retransmission would be refused in any case.
    retransmit_after(&a, Duration::from_secs(600));
    let connected = tokio::time::timeout(Duration::from_secs(20), up(&a));
    connected.await.unwrap().unwrap();
    assert!(!is_resumed(&a) && counted_once(&b, "ticket_spent"));
}

fn retransmit_after(host: &Host, timeout: Duration) {
    let mut policy = host.service.parts.policy.load_full();
    Arc::make_mut(&mut policy).retransmit.timeout = timeout;
    host.service.parts.policy.store(policy);
}

#[tokio::test]
async fn a_ticket_outlasts_attempts_that_get_no_answer() {
    let (net, a, b) = ticketed().await;
    b.kill(&net).await;
    let a = interrupt(&net, a).await;
    retransmit_after(&a, Duration::from_millis(2));
    up(&a).await.unwrap_err();
    retransmit_after(&a, Duration::from_secs(5));
    let _b = b.killed_and_started(&net).await;
    up(&a).await.unwrap();
    assert!(is_resumed(&a));
}
