//! Unauthenticated peers: first messages, cookies, half-open limits and stray messages.

use super::*;

/// Returns the IKE_SA_INIT request of a throwaway member, with its addresses.
async fn first_message(net: &Arc<Net>, remote: &'static str) -> (SocketAddr, SocketAddr, Vec<u8>) {
    first_message_with(net, remote, "x25519").await
}

/// Returns such a request for the given group.
async fn first_message_with(
    net: &Arc<Net>,
    remote: &'static str,
    group: &str,
) -> (SocketAddr, SocketAddr, Vec<u8>) {
    let own = format!("local_addrs = ['{remote}']");
    let text = config(A, B, "")
        .replace(&format!("local_addrs = ['{A}']"), &own)
        .replace("x25519", group);
    let host = Host::start(net, remote, &text).await;
    let (reply, done) = oneshot::channel();
    let message = WorkerMessage::Initiate {
        connection: "c".into(),
        child: "x".into(),
        pairs: vec![(remote.parse().unwrap(), B.parse().unwrap())],
        watcher: None,
        reply,
    };
    let worker = host.service.workers.of_connection("c");
    worker.unwrap().send(message).await.unwrap();
    done.await.unwrap().unwrap();
    until("the first message is sent", || {
        !net.sent_by(remote).is_empty()
    })
    .await;
    // Prevent retransmissions.
    host.kill(net).await;
    let sent = net.sent.lock();
    sent.iter()
        .find(|(from, ..)| from.ip().to_string() == remote)
        .unwrap()
        .clone()
}

#[tokio::test]
async fn a_repeated_first_message_gets_the_same_bytes_and_no_second_sa() {
    let net = Arc::new(Net::default());
    // The initiator is unreachable: no host has its address when B responds.
    let (from, to, message) = first_message(&net, "192.0.2.77").await;
    let from = SocketAddr::new("192.0.2.78".parse().unwrap(), from.port());
    let b = Host::start(&net, B, &config(B, "0.0.0.0/0", "")).await;
    for n in 1..4 {
        net.send(from, to, &message);
        until("an answer", || net.sent_by(B).len() == n).await;
    }
    let answers = net.sent_by(B);
    assert!(answers.iter().all(|a| *a == answers[0]));
    until("the half-open SA is in the log", || {
        b.service.parts.log.read(|s| s.sas().len()) == 1
    })
    .await;
    let half_open = b
        .service
        .parts
        .log
        .read(|s| s.sas().all(|r| matches!(r.phase, Phase::HalfOpen(_))));
    assert!(half_open);
    // Endless retransmissions may have a spoofed source.
    for _ in 0..20 {
        net.send(from, to, &message);
    }
    let dropped = || {
        let mut all = b.service.parts.admission.drops.nonzero();
        all.find(|(what, _)| *what == "late_init")
            .map_or(0, |(_, n)| usize::try_from(n).unwrap())
    };
    until("each is answered or not", || {
        net.sent_by(B).len() + dropped() == 3 + 20
    })
    .await;
    let answered = net.sent_by(B).len();
    let before = dropped();
    assert!(before > 10, "{before}");
    // The same SPI with different content is not a retransmission.
    let mut other = message.clone();
    *other.last_mut().unwrap() ^= 1;
    net.send(from, to, &other);
    until("it is counted", || dropped() > before).await;
    assert_eq!(net.sent_by(B).len(), answered);
}

/// Unauthenticated peers can trigger the policy's most expensive key exchange. Established peers'
/// requests do not wait for it.
#[tokio::test]
async fn unauthenticated_key_exchanges_keep_no_peer_waiting() {
    const ATTACKERS: u8 = 16;
    let (net, a, b) = pair_with("x25519-modp6144").await;
    up(&a).await.unwrap();
    agree(&a, &b).await;
    let (from, to, message) = first_message_with(&net, "192.0.2.77", "modp6144").await;
    let at = |host: u8| IpAddr::from([198, 51, 100, host]);
    for host in 0..ATTACKERS {
        let mut message = message.clone();
        message[0] = host;
        net.send(SocketAddr::new(at(host), from.port()), to, &message);
    }
    rekey_child(&a, a.only().1).await.unwrap();
    // The original sender may also get its response in the meantime.
    let is_theirs = |to: SocketAddr| (0..ATTACKERS).any(|host| to.ip() == at(host));
    let answered = || {
        let sent = net.sent.lock();
        sent.iter().filter(|(_, to, _)| is_theirs(*to)).count()
    };
    assert!(answered() < usize::from(ATTACKERS), "the peer came last");
    until("the attackers are answered, too", || {
        answered() == usize::from(ATTACKERS)
    })
    .await;
}

#[tokio::test]
async fn no_key_exchange_is_made_while_earlier_handshakes_wait_for_the_log() {
    let net = Arc::new(Net::default());
    let (from, to, message) = first_message(&net, "192.0.2.77").await;
    let b = Host::start(&net, B, &(limits(0, 0) + &config(B, "0.0.0.0/0", ""))).await;
    b.disk.hang();
    let dropped = || {
        let mut all = b.service.parts.admission.drops.nonzero();
        all.find(|(what, _)| *what == "unauthenticated_busy")
            .map_or(0, |(_, n)| usize::try_from(n).unwrap())
    };
    for wave in 1..=10u8 {
        for client in 0..40 {
            let mut message = message.clone();
            message[..2].copy_from_slice(&[wave, client]);
            net.send(from, to, &message);
        }
        until("each is proposed or dropped", || {
            b.disk.awaited() + dropped() >= usize::from(wave) * 40
        })
        .await;
    }
    assert!(b.disk.awaited() <= 256, "{}", b.disk.awaited());
}

#[tokio::test]
async fn cookies_are_demanded_under_load_and_sources_are_limited() {
    let net = Arc::new(Net::default());
    let (from, to, message) = first_message(&net, "192.0.2.77").await;
    let text = limits(3, 2) + &config(B, "0.0.0.0/0", "");
    let b = Host::start(&net, B, &text).await;
    let flood = |host: u8, spi: u8| {
        let mut message = message.clone();
        message[0] = host;
        message[1] = spi;
        net.send(
            SocketAddr::new([198, 51, 100, host].into(), from.port()),
            to,
            &message,
        );
    };
    flood(1, 1);
    until("an SA", || net.sent_by(B).len() == 1).await;
    flood(1, 2);
    until("another", || net.sent_by(B).len() == 2).await;
    // Its source is at the limit.
    flood(1, 3);
    until("a cookie for that source", || net.sent_by(B).len() == 3).await;
    flood(2, 1);
    until("the last without cookie", || net.sent_by(B).len() == 4).await;
    flood(3, 1);
    until("a cookie for all", || net.sent_by(B).len() == 5).await;
    let answers = net.sent_by(B).into_iter();
    let is_cookie = |m: Vec<u8>| Header::parse(&m).unwrap().responder_spi == 0;
    let cookies: Vec<bool> = answers.map(is_cookie).collect();
    assert_eq!(cookies, [false, false, true, false, true]);
    until("three half-open SAs", || {
        b.service.parts.log.read(|s| s.sas().len()) == 3
    })
    .await;
}

/// The whole request would be stored in the record of an unauthenticated peer.
#[tokio::test]
async fn a_first_message_that_is_too_long_makes_no_sa() {
    let net = Arc::new(Net::default());
    let (from, to, message) = first_message(&net, "192.0.2.77").await;
    let from = SocketAddr::new("192.0.2.78".parse().unwrap(), from.port());
    let b = Host::start(&net, B, &config(B, "0.0.0.0/0", "")).await;
    let with = |more: usize| {
        let parsed = Message::parse(&message).unwrap();
        let vendor = Payload::Vendor(vec![0; more]);
        let payloads: Vec<Payload> = parsed.payloads.into_iter().chain([vendor]).collect();
        emit(&parsed.header, &payloads)
    };
    net.send(from, to, &with(MAX_INIT));
    until("it is dropped", || {
        b.service
            .parts
            .admission
            .drops
            .nonzero()
            .any(|d| d == ("bad_init", 1))
    })
    .await;
    net.send(from, to, &with(MAX_INIT / 2));
    until("a usual one is answered", || net.sent_by(B).len() == 1).await;
}

/// A host whose secret differs from its peer's.
async fn unknown_peer(net: &Arc<Net>) -> Host {
    let wrong = config(A, B, "").replace("secret = 'secret'", "secret = 'other'");
    Host::start(net, A, &wrong).await
}

#[tokio::test]
async fn who_fails_leaves_nothing_that_is_replicated_and_counts_as_half_open() {
    let net = Arc::new(Net::default());
    let a = unknown_peer(&net).await;
    let b = Host::start(&net, B, &(limits(0, 2) + &config(B, A, ""))).await;
    for n in 1..=2 {
        up(&a).await.unwrap_err();
        assert_eq!(b.service.parts.log.read(|s| s.sas().len()), 0, "after {n}");
    }
    // The response can still be retransmitted.
    let (from, to, request) = {
        let sent = net.sent.lock();
        let is_auth = |m: &[u8]| Header::parse(m).unwrap().exchange == ExchangeType::IKE_AUTH;
        let mut of_a = sent.iter().filter(|(from, ..)| from.ip().to_string() == A);
        of_a.rfind(|(.., m)| is_auth(m)).unwrap().clone()
    };
    let before = net.sent_by(B);
    net.send(from, to, &request);
    until("it is repeated", || net.sent_by(B).len() > before.len()).await;
    assert_eq!(net.sent_by(B).last(), before.last());
    let a = {
        a.kill(&net).await;
        Host::start(&net, A, &config(A, B, "")).await
    };
    let third = up(&a);
    let blocked = until("the source is blocked", || {
        b.service
            .parts
            .admission
            .drops
            .nonzero()
            .any(|(what, _)| what == "half_open_limit")
    });
    tokio::select! {
        outcome = third => panic!("it was served: {outcome:?}"),
        () = blocked => {}
    }
}

/// Many hosts may share one address. One that keeps retrying with a wrong secret locks out only
/// itself.
#[tokio::test]
async fn who_fails_keeps_nobody_else_out_behind_its_address() {
    let net = Arc::new(Net::default());
    let a = unknown_peer(&net).await;
    // Failures outlast every attempt here, so a peer that gets in does so while they still count.
    let limits = limits(0, 2) + "half_open_timeout = '10m'\n";
    let b = Host::start(&net, B, &(limits + &config(B, A, ""))).await;
    for _ in 0..2 {
        up(&a).await.unwrap_err();
    }
    a.kill(&net).await;
    net.translate(A, 20_000);
    let a = Host::start(&net, A, &config(A, B, "")).await;
    up(&a).await.unwrap();
    agree(&a, &b).await;
}

/// Each message costs time on a worker that also has established SAs.
#[tokio::test]
async fn a_flood_for_a_half_open_sa_is_not_looked_at() {
    let net = Arc::new(Net::default());
    let (from, to, message) = first_message(&net, "192.0.2.77").await;
    let from = SocketAddr::new("192.0.2.78".parse().unwrap(), from.port());
    let b = Host::start(&net, B, &config(B, "0.0.0.0/0", "")).await;
    net.send(from, to, &message);
    until("an answer", || net.sent_by(B).len() == 1).await;
    let answer = Header::parse(&net.sent_by(B)[0]).unwrap();
    let nonsense = Header {
        exchange: ExchangeType::IKE_AUTH,
        from_initiator: true,
        is_response: false,
        message_id: 1,
        ..answer
    };
    let counted = |reason: &str| {
        let mut all = b.service.parts.admission.drops.nonzero();
        all.find(|(what, _)| *what == reason).map_or(0, |(_, n)| n)
    };
    (0..1000).for_each(|_| net.send(from, to, &emit(&nonsense, &[])));
    until("all are counted", || {
        counted("ignored") + counted("sa_busy") == 1000
    })
    .await;
    assert!(counted("sa_busy") > 100);
}

#[tokio::test]
async fn the_oldest_half_open_sa_gives_way_to_who_returns_a_cookie() {
    let net = Arc::new(Net::default());
    let (from, to, message) = first_message(&net, "192.0.2.77").await;
    let all = LimitsTable::default().half_open;
    let few = limits(0, 0).replace(&format!("half_open = {all}"), "half_open = 8");
    let b = Host::start(&net, B, &(few + &config(B, "0.0.0.0/0", ""))).await;
    for host in 1..=8 {
        let mut message = message.clone();
        message[0] = host;
        let from = SocketAddr::new([198, 51, 100, host].into(), from.port());
        net.send(from, to, &message);
    }
    until("there is no room", || {
        b.service.parts.log.read(|s| s.sas().len()) == 8
    })
    .await;
    let a = Host::start(&net, A, &config(A, B, "")).await;
    up(&a).await.unwrap();
    agree(&a, &b).await;
    until("one has given way", || {
        b.service.parts.log.read(|s| s.sas().len()) == 8
            && b.service
                .parts
                .admission
                .drops
                .nonzero()
                .any(|d| d == ("half_open_limit", 1))
    })
    .await;
}

#[tokio::test]
async fn a_cookie_that_comes_back_is_accepted() {
    let net = Arc::new(Net::default());
    let a = Host::start(&net, A, &config(A, B, "")).await;
    let (from, to, message) = first_message(&net, "192.0.2.77").await;
    let b = Host::start(&net, B, &(limits(1, 0) + &config(B, "0.0.0.0/0", ""))).await;
    net.send(
        SocketAddr::new([198, 51, 100, 1].into(), from.port()),
        to,
        &message,
    );
    until("one half-open SA", || net.sent_by(B).len() == 1).await;
    up(&a).await.unwrap();
    agree(&a, &b).await;
    let sent = net.sent_by(A).into_iter();
    // On a slow machine, one may be retransmitted unchanged.
    let inits: BTreeSet<_> = sent
        .filter(|m| Header::parse(m).unwrap().exchange == ExchangeType::IKE_SA_INIT)
        .collect();
    assert_eq!(
        inits.len(),
        2,
        "the first message was not sent again with a cookie"
    );
}

/// A peer's AUTH covers its latest IKE_SA_INIT request, and each new cookie changes that request.
#[tokio::test]
async fn a_first_message_that_comes_twice_gets_the_same_cookie() {
    let net = Arc::new(Net::default());
    let (from, to, message) = first_message(&net, "192.0.2.77").await;
    let _b = Host::start(&net, B, &(limits(1, 0) + &config(B, "0.0.0.0/0", ""))).await;
    for (answers, host) in [(1, 1), (2, 2), (3, 2)] {
        let from = SocketAddr::new([198, 51, 100, host].into(), from.port());
        net.send(from, to, &message);
        until("an answer", || net.sent_by(B).len() == answers).await;
        // A different timestamp would give a different cookie.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let answers = net.sent_by(B);
    assert_eq!(Header::parse(&answers[1]).unwrap().responder_spi, 0);
    assert_eq!(answers[1], answers[2]);
}

#[tokio::test]
async fn strays_are_counted_and_answered_sparingly() {
    let (net, a, b) = tunnel().await;
    let before = net.sent_by(B).len();
    let from = SocketAddr::new(A.parse().unwrap(), 500);
    let to = SocketAddr::new(B.parse().unwrap(), 500);
    let mut stray = net.sent_by(A).last().unwrap().clone();
    stray[8..16].copy_from_slice(&[9; 8]);
    for _ in 0..20 {
        net.send(from, to, &stray);
    }
    net.send(from, to, &stray[..27]);
    until("they are counted", || {
        let drops: Vec<_> = b.service.parts.admission.drops.nonzero().collect();
        drops == [("malformed", 1), ("unknown_spi", 20)] && net.sent_by(B).len() > before
    })
    .await;
    let answers = net.sent_by(B)[before..].to_vec();
    assert!(
        (1..=10).contains(&answers.len()),
        "{} answers",
        answers.len()
    );
    let answer = Message::parse(&answers[0]).unwrap();
    let kinds = answer.payloads.iter().map(|p| match p {
        Payload::Notify(n) => Some(n.kind),
        _ => None,
    });
    assert!(kinds.eq([NotifyType::INVALID_IKE_SPI, NotifyType::QCD_TOKEN].map(Some)));
    agree(&a, &b).await;
}

#[tokio::test]
async fn another_version_is_answered_with_ours() {
    let (net, _a, b) = tunnel().await;
    let from = SocketAddr::new(A.parse().unwrap(), 500);
    let to = SocketAddr::new(B.parse().unwrap(), 500);
    let before = net.sent_by(B).len();
    let mut future = net.sent_by(A)[0].clone();
    future[17] = 0x30;
    for _ in 0..20 {
        net.send(from, to, &future);
    }
    until("it is counted", || {
        b.service
            .parts
            .admission
            .drops
            .nonzero()
            .any(|(why, n)| why == "version" && n == 20)
    })
    .await;
    let answers = net.sent_by(B)[before..].to_vec();
    assert!(
        (1..=10).contains(&answers.len()),
        "{} answers",
        answers.len()
    );
    let header = Header::parse(&answers[0]).unwrap();
    assert!(header.is_response && header.initiator_spi.to_be_bytes() == future[..8]);
}
