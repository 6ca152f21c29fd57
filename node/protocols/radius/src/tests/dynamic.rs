use super::{attributes, secret};
use crate::{
    Attribute, Code, Listener, Packet,
    dynamic::{Criterion, ErrorCause, Request, respond},
};
use std::time::Duration;
use tokio::{net::UdpSocket, time::timeout};

const CAROL: (Attribute, &[u8]) = (Attribute::USER_NAME, b"carol");
const HOUR: (Attribute, &[u8]) = (Attribute::SESSION_TIMEOUT, &[0, 0, 14, 16]);

fn request(code: Code, all: &[(Attribute, &[u8])]) -> Packet {
    Packet::request(code, 1, &attributes(all), &secret()).unwrap()
}

#[test]
fn a_request_names_sessions_and_what_changes() {
    let address = (Attribute::FRAMED_IP_ADDRESS, &[10, 9, 0, 1][..]);
    let packet = request(Code::CoaRequest, &[CAROL, HOUR, address]);
    let read = Request::read(&packet).unwrap();
    let address = Criterion::FramedAddress([10, 9, 0, 1].into());
    assert_eq!(read.criteria, [Criterion::User(b"carol"), address]);
    let timeout = read.changes.unwrap().session_timeout;
    assert_eq!(timeout, Some(Duration::from_secs(3600)));
}

#[test]
fn what_cannot_be_done_whole_is_refused_with_its_cause() {
    let cause = |code, all: &[_]| Request::read(&request(code, all)).unwrap_err() as u32;
    let coa = Code::CoaRequest;
    let disconnect = Code::DisconnectRequest;
    assert_eq!(cause(disconnect, &[CAROL, HOUR]), 401);
    assert_eq!(cause(coa, &[CAROL, (Attribute::FILTER_ID, b"x")]), 401);
    assert_eq!(cause(disconnect, &[(Attribute::NAS_IDENTIFIER, b"x")]), 402);
    assert_eq!(cause(coa, &[CAROL, (Attribute::IDLE_TIMEOUT, b"x")]), 404);
    let authorize_only = (Attribute::SERVICE_TYPE, &[0, 0, 0, 17][..]);
    assert_eq!(cause(coa, &[CAROL, authorize_only]), 405);
}

#[test]
fn a_response_returns_what_proxies_have_added() {
    let states = [
        (Attribute::PROXY_STATE, &b"one"[..]),
        (Attribute::STATE, b"two"),
        (Attribute::PROXY_STATE, b"three"),
    ];
    let packet = request(Code::CoaRequest, &[&[CAROL][..], &states].concat());
    let nak = respond(&packet, Err(ErrorCause::SessionContextNotFound), &secret()).unwrap();
    assert_eq!(nak.code(), Code::CoaNak);
    assert_eq!(nak.attributes().integer(Attribute::ERROR_CAUSE), Some(503));
    assert_eq!(nak.attributes().iter().skip(2).collect::<Vec<_>>(), states);
}

#[tokio::test]
async fn a_response_comes_from_the_address_that_was_asked() {
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut free = (40_000..41_000).map(|port| (port, Listener::bind(false, port)));
    let (port, listener) = free.find_map(|(port, l)| Some((port, l.ok()?))).unwrap();
    client.send_to(b"ping", ("127.0.0.9", port)).await.unwrap();
    let exchange = async {
        let datagram = listener.receive().await.unwrap();
        assert_eq!(datagram.bytes, b"ping");
        listener.reply(&datagram, b"pong").unwrap();
        client.recv_from(&mut [0; 8]).await.unwrap().1
    };
    let from = timeout(Duration::from_secs(60), exchange).await.unwrap();
    assert_eq!(from.ip().to_string(), "127.0.0.9");
}
