use super::{Loopback, attributes, codec::unsigned, other_secret, secret};
use crate::{
    Attribute, Attributes, Client, ClientConfig, Code, Discard, ExchangeError, Network, Packet,
    ServerConfig,
};
use futures::future::join_all;
use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{join, net::UdpSocket, time::timeout};

/// A wait that no test is meant to see the end of.
const LONG: Duration = Duration::from_secs(60);

/// A wait that a test sees the end of. A server that is to answer gets many tries.
const SHORT: Duration = Duration::from_millis(20);

struct Server(UdpSocket);

impl Server {
    /// Servers at 127.0.0.1 and 127.0.0.2, with the same port.
    async fn pair() -> (Self, Self) {
        for _ in 0..100 {
            let first = Self(UdpSocket::bind("127.0.0.1:0").await.unwrap());
            if let Ok(second) = UdpSocket::bind(("127.0.0.2", first.port())).await {
                return (first, Self(second));
            }
        }
        panic!("no port is free at both addresses");
    }

    fn port(&self) -> u16 {
        self.0.local_addr().unwrap().port()
    }

    async fn receive(&self) -> (Packet, SocketAddr) {
        let mut buffer = [0; 4096];
        let received = timeout(LONG, self.0.recv_from(&mut buffer)).await;
        let (length, from) = received.unwrap().unwrap();
        (Packet::parse(&buffer[..length]).unwrap(), from)
    }

    /// Accepts a request, with its User-Name in the response.
    async fn accept(&self, (request, from): &(Packet, SocketAddr)) {
        let user = request.attributes().first(Attribute::USER_NAME);
        let same = attributes(&[(Attribute::USER_NAME, user.unwrap_or_default())]);
        let response = request.respond(Code::AccessAccept, &same, &secret());
        let response = response.unwrap().to_bytes();
        self.0.send_to(&response, from).await.unwrap();
    }

    /// Accepts all requests until `work` is done.
    async fn serves<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                request = self.receive() => self.accept(&request).await,
                done = &mut work => return done,
            }
        }
    }
}

fn client(servers: &[&str], port: u16, timeout: Duration) -> Client {
    let server = |host: &&str| ServerConfig {
        host: (*host).to_owned(),
        port,
        secret: secret(),
    };
    let config = ClientConfig {
        servers: servers.iter().map(server).collect(),
        sources: Vec::new(),
        tls: None,
        conversation_timeout: timeout * 50,
        status: Some(Attributes::default()),
        timeout,
        tries: 10,
        dead_time: LONG,
    };
    Client::new(config, &(Arc::new(Loopback) as Arc<dyn Network>))
}

#[tokio::test]
async fn a_request_is_repeated_as_it_was_and_then_given_up() {
    let (server, _) = Server::pair().await;
    let client = client(&["127.0.0.1"], server.port(), SHORT);
    let result = client
        .ask(Code::AccessRequest, &Attributes::default())
        .await;
    assert!(matches!(result, Err(ExchangeError::Silent)), "{result:?}");
    let first = server.receive().await;
    for _ in 1..10 {
        assert_eq!(server.receive().await, first);
    }
    let status = &client.status()[0];
    assert_eq!((status.unanswered, status.retransmissions), (1, 9));
    assert!(status.silence.is_some());
}

#[tokio::test]
async fn forged_late_and_foreign_answers_are_dropped_and_counted() {
    let (server, unknown_peer) = Server::pair().await;
    let client = client(&["127.0.0.1"], server.port(), LONG);
    let none = Attributes::default();
    let script = async {
        let received = server.receive().await;
        let (request, from) = &received;
        unknown_peer.accept(&received).await;
        let accept = |request: &Packet, secret| {
            let response = request.respond(Code::AccessAccept, &none, &secret);
            response.unwrap().to_bytes()
        };
        let earlier = Packet::request(Code::AccessRequest, 200, &none, &secret()).unwrap();
        let genuine = request.respond(Code::AccessReject, &none, &secret());
        for datagram in [
            vec![2, request.id(), 0],
            accept(&earlier, secret()),
            accept(request, other_secret()),
            unsigned(request, Code::AccessAccept, &[]),
            genuine.unwrap().to_bytes(),
        ] {
            server.0.send_to(&datagram, from).await.unwrap();
        }
    };
    let (answer, ()) = join!(client.ask(Code::AccessRequest, &none), script);
    assert_eq!(answer.unwrap().packet.code(), Code::AccessReject);
    assert_eq!(client.status()[0].discarded, Discard::ALL.map(|d| (d, 1)));
}

#[tokio::test]
async fn more_than_256_requests_are_in_flight() {
    let (server, _) = Server::pair().await;
    let client = client(&["127.0.0.1"], server.port(), LONG);
    let client = Arc::new(client);
    let mut asking = Vec::new();
    let mut received = Vec::new();
    for n in 0..600_u32 {
        let client = Arc::clone(&client);
        asking.push(tokio::spawn(async move {
            let user = attributes(&[(Attribute::USER_NAME, &n.to_be_bytes())]);
            let answer = client.ask(Code::AccessRequest, &user).await.unwrap();
            answer.packet.attributes().integer(Attribute::USER_NAME) == Some(n)
        }));
        received.push(server.receive().await);
    }
    let ports: BTreeSet<u16> = received.iter().map(|(_, from)| from.port()).collect();
    assert_eq!(ports.len(), 3);
    for request in received.iter().rev() {
        server.accept(request).await;
        tokio::task::yield_now().await;
    }
    assert!(join_all(asking).await.into_iter().all(Result::unwrap));
}

#[tokio::test]
async fn a_silent_server_is_asked_last_until_it_answers_a_probe() {
    let (first, second) = Server::pair().await;
    let all = ["nowhere.example", "127.0.0.1", "127.0.0.2"];
    let client = client(&all, first.port(), SHORT);
    let none = Attributes::default();
    let ask = || client.ask(Code::AccessRequest, &none);
    let earlier = second.serves(ask()).await.unwrap().from;
    assert_eq!(earlier.host, "127.0.0.2");
    second.serves(ask()).await.unwrap();
    let unanswered: Vec<u64> = client.status().iter().map(|s| s.unanswered).collect();
    assert_eq!(unanswered, [1, 1, 0]);

    for _ in 0..100 {
        if client.status()[1].silence.is_some() {
            first.serves(client.watch()).await;
        }
    }
    assert_eq!(first.serves(ask()).await.unwrap().from.host, "127.0.0.1");
    // A conversation stays where it began.
    let again = || client.ask_again(&earlier, Code::AccessRequest, &none);
    assert_eq!(second.serves(again()).await.unwrap().from, earlier);
    assert!(first.serves(again()).await.is_err());
}

#[tokio::test]
async fn within_a_conversation_one_request_waits_for_a_person() {
    let (server, _) = Server::pair().await;
    let client = client(&["127.0.0.1"], server.port(), SHORT * 5);
    let none = Attributes::default();
    let began = server.serves(client.ask(Code::AccessRequest, &none)).await;
    let known = began.unwrap().from;
    let slow = async {
        // The copies of the first request may still be queued.
        let mut last = server.receive().await;
        let mut copies = 1;
        while copies <= 10 {
            let next = server.receive().await;
            copies = if next == last { copies + 1 } else { 1 };
            last = next;
        }
        server.accept(&last).await;
    };
    let (answer, ()) = join!(client.ask_again(&known, Code::AccessRequest, &none), slow);
    assert!(
        answer.is_ok(),
        "more transmissions than `tries`: {answer:?}"
    );
    assert_eq!(client.status()[0].silence, None);
}

#[tokio::test]
async fn the_next_address_of_a_name_is_tried() {
    let (first, second) = Server::pair().await;
    let client = client(&["both.example"], first.port(), SHORT);
    let none = Attributes::default();
    let ask = || second.serves(client.ask(Code::AccessRequest, &none));
    assert!(ask().await.is_err());
    assert_eq!(ask().await.unwrap().from.address.to_string(), "127.0.0.2");
}

#[tokio::test]
async fn a_server_that_ignores_one_request_is_not_silent() {
    let (server, _) = Server::pair().await;
    let client = client(&["127.0.0.1"], server.port(), SHORT);
    let named = |name: &[u8]| attributes(&[(Attribute::USER_NAME, name)]);
    let odd = named(b"odd");
    let usual = named(b"usual");
    let script = async {
        let one = server.receive().await;
        let other = server.receive().await;
        let is_usual = one.0.attributes().first(Attribute::USER_NAME) == Some(b"usual");
        server.accept(if is_usual { &one } else { &other }).await;
    };
    let ask = |user| client.ask(Code::AccessRequest, user);
    let (ignored, answered, ()) = join!(ask(&odd), ask(&usual), script);
    assert!(ignored.is_err() && answered.is_ok());
    assert_eq!(client.status()[0].silence, None);
}

#[tokio::test]
async fn a_request_names_the_nas_in_the_family_that_carries_it() {
    let (server, _) = Server::pair().await;
    let client = client(&["127.0.0.1"], server.port(), LONG);
    let only_v6 = attributes(&[(Attribute::NAS_IPV6_ADDRESS, &[1; 16])]);
    let (request, _) = tokio::select! {
        _ = client.ask(Code::AccountingRequest, &only_v6) => panic!("nobody answers"),
        received = server.receive() => received,
    };
    assert_eq!(
        request.attributes().integer(Attribute::NAS_IP_ADDRESS),
        Some(0)
    );
    assert_eq!(request.verify_request(&secret()), Ok(()));
}
