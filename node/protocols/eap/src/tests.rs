//! Conversations between our server and our peer, the vectors of the RFCs, and bad input.

use crate::{mschapv2::Response, *};
use evergate_model::Secret;
use proptest::{collection::vec, prelude::*};
use rustls::{SupportedProtocolVersion, version};

const BOTH: &[Method] = &[Method::Mschapv2, Method::Tls];

fn hex(digits: &str) -> Vec<u8> {
    base16ct::mixed::decode_vec(digits).unwrap()
}

fn hash(password: &str) -> Secret {
    Secret::new(nt_hash(password).to_vec())
}

/// Passes a value through its encoding, as a takeover does.
fn stored<T: serde::Serialize + serde::de::DeserializeOwned>(value: &T) -> T {
    postcard::from_bytes(&postcard::to_vec(value).unwrap()).unwrap()
}

/// A session whose certificate has enough names to need three fragments.
fn session(role: TlsRole, version: &'static SupportedProtocolVersion) -> (TlsSession, Vec<u8>) {
    let names: Vec<String> = (0..100).map(|n| format!("host-{n}.example.org")).collect();
    let made = rcgen::generate_simple_self_signed(names).unwrap();
    let settings = TlsSettings {
        role,
        chain: vec![made.cert.der().to_vec()],
        key: Secret::new(made.signing_key.serialize_der()),
    };
    let session = TlsSession::with_versions(&settings, &[version]).unwrap();
    (session, made.cert.der().to_vec())
}

/// Runs a conversation in which both ends are restored from their encoding before each packet.
/// Returns the MSK.
fn converse(
    (offered, known): (&[Method], &[Method]),
    password: &str,
    version: &'static SupportedProtocolVersion,
) -> Result<Secret, EapError> {
    let own_hash = hash(password);
    let settings = PeerSettings {
        identity: b"EXAMPLE\\carol",
        methods: known,
        nt_hash: Some(&own_hash),
    };
    let (mut server_tls, server_certificate) = session(TlsRole::Server(Vec::new()), version);
    let (mut peer_tls, peer_certificate) = session(TlsRole::Peer, version);
    let (mut server, mut request) = Server::start(254);
    let mut peer = Peer::default();
    let mut seen = Vec::new();
    let mut server_msk = None;
    for _ in 0..32 {
        (server, peer) = (stored(&server), stored(&peer));
        let response = match peer.receive(&request, settings, [1; 16])? {
            PeerEvent::Send(response) => response,
            PeerEvent::Tls { data, .. } => {
                let mut turn = peer_tls.step(data)?;
                seen.extend(turn.evidence.take().map(|e| e.certificates.concat()));
                peer.send_tls(turn)
            }
            PeerEvent::Success(msk) => {
                assert_eq!(server_msk, Some(msk.clone()));
                if msk.expose()[32..] != [0; 32] {
                    assert_eq!(seen, [server_certificate, peer_certificate]);
                }
                return Ok(msk);
            }
        };
        assert!(request.len().max(response.len()) <= 1034);
        request = match server.receive(&response, [2; 16])? {
            ServerEvent::Identity(_) => server.offer(offered, [3; 16]).unwrap(),
            ServerEvent::Send(request) => request,
            ServerEvent::Password(response) => match response.verify(hash("right").expose()) {
                Some(proof) => server.accept_password(proof),
                None => Packet::Failure(server.id()).to_bytes(),
            },
            ServerEvent::Tls { data, .. } => {
                let mut turn = server_tls.step(data)?;
                seen.extend(turn.evidence.take().map(|e| e.certificates.concat()));
                server.send_tls(turn)
            }
            ServerEvent::Success(msk) => {
                server_msk = Some(msk);
                Packet::Success(server.id()).to_bytes()
            }
        };
    }
    panic!("the conversation does not end");
}

/// RFC 2759 §9.2 and RFC 3079 §3.5.3.
#[test]
fn mschapv2_gives_the_values_of_the_rfcs() {
    let of_server = hex("5B5D7C7D7B3F2F3E3C2C602132262628").try_into().unwrap();
    let of_peer = hex("21402324255E262A28295F2B3A337C7E").try_into().unwrap();
    let hash = nt_hash("clientPass");
    assert_eq!(hash[..], hex("44EBBA8D5312B8D611474411F56989AE"));
    for name in ["User", "DOMAIN\\User"] {
        let challenge = mschapv2::challenge(1, &of_server);
        let (data, proof) =
            mschapv2::respond(&challenge, name.as_bytes(), &hash, &of_peer).unwrap();
        let expected = hex("82309ECD8D708B5EA08FAA3981CD83544233114A3D85D6DF");
        assert_eq!(data[29..53], expected);
        let expected = b"S=407A5589115FD0D6209F510FE9C04566932CDA56";
        assert_eq!(proof.authenticator.expose(), expected);
        let send_key = hex("8B7CDC149B993A1BA118CB153F56DCCB");
        assert_eq!(proof.msk.expose()[16..], [send_key, vec![0; 32]].concat());
        let parsed = Response::parse(&data, &of_server).unwrap();
        assert_eq!(parsed.verify(&hash), Some(proof));
        let replayed = Response::parse(&data, &[0; 16]).unwrap();
        assert_eq!(replayed.verify(&hash), None);
    }
}

#[test]
fn each_method_ends_with_one_msk_at_both_ends() {
    let tls = &[Method::Tls][..];
    for (methods, version) in [
        ((BOTH, BOTH), &version::TLS13),
        ((tls, tls), &version::TLS12),
        ((tls, tls), &version::TLS13),
    ] {
        assert_eq!(converse(methods, "right", version).unwrap().len(), MSK_LEN);
    }
    let wrong = converse((BOTH, BOTH), "wrong", &version::TLS13);
    assert_eq!(wrong, Err(EapError::Refused));
}

#[test]
fn a_nak_chooses_among_the_methods_of_the_server() {
    let password = &[Method::Mschapv2][..];
    let tls = &[Method::Tls][..];
    assert!(converse((BOTH, tls), "wrong", &version::TLS13).is_ok());
    let tls_first = &[Method::Tls, Method::Mschapv2][..];
    assert!(converse((tls_first, password), "right", &version::TLS13).is_ok());
    let none = converse((password, tls), "right", &version::TLS13);
    assert_eq!(none, Err(EapError::NoMethod(vec![13])));
}

#[test]
fn a_method_is_offered_once() {
    let (mut server, _) = Server::start(0);
    server.offer(BOTH, [0; 16]);
    let nak = |id| Packet::Response(id, EapType::NAK, &[13, 26]).to_bytes();
    assert!(matches!(
        server.receive(&nak(1), [0; 16]),
        Ok(ServerEvent::Send(_))
    ));
    assert!(matches!(
        server.receive(&nak(1), [0; 16]),
        Err(EapError::OutOfOrder(_))
    ));
    assert!(matches!(
        server.receive(&nak(2), [0; 16]),
        Err(EapError::NoMethod(_))
    ));
}

#[test]
fn neither_end_can_skip_the_proof() {
    let (mut server, _) = Server::start(0);
    let challenge = server.offer(BOTH, [0; 16]).unwrap();
    let early = Packet::Response(1, EapType::MSCHAPV2, &[3]).to_bytes();
    assert!(server.receive(&early, [0; 16]).is_err());

    let own_hash = hash("right");
    let settings = PeerSettings {
        identity: b"carol",
        methods: BOTH,
        nt_hash: Some(&own_hash),
    };
    let mut peer = Peer::default();
    let success = Packet::Success(1).to_bytes();
    assert!(peer.receive(&success, settings, [0; 16]).is_err());
    peer.receive(&challenge, settings, [0; 16]).unwrap();
    assert!(peer.receive(&success, settings, [0; 16]).is_err());
    let guess = [&[3, 1, 0, 46, b'S', b'='][..], &[b'0'; 40]].concat();
    let guess = Packet::Request(2, EapType::MSCHAPV2, &guess).to_bytes();
    assert_eq!(
        peer.receive(&guess, settings, [0; 16]),
        Err(EapError::ServerProof)
    );
}

#[test]
fn tls_fragments_are_bounded_and_must_add_up() {
    let server = || session(TlsRole::Server(Vec::new()), &version::TLS13).0;
    assert_eq!(
        server().step(&[0xc0, 0, 1, 0, 0, 22]),
        Err(EapError::TooLong)
    );
    for bad in [&[][..], &[0], &[0x40], &[0x80, 0], &[0x80, 0, 0, 0, 2, 22]] {
        assert!(server().step(bad).is_err(), "{bad:?}");
    }
    let mut endless = server();
    let fragment = [0x40; 1025];
    let taken = (0..100).take_while(|_| endless.step(&fragment).is_ok());
    assert_eq!(taken.count(), MAX_TLS_MESSAGE / 1024);
}

#[test]
fn a_peer_declines_tls_unless_it_has_that_method_and_reports_a_refused_password() {
    let own_hash = hash("wrong");
    let settings = PeerSettings {
        identity: b"carol",
        methods: &[Method::Mschapv2],
        nt_hash: Some(&own_hash),
    };
    let mut peer = Peer::default();
    let start = Packet::Request(1, EapType::TLS, &[tls::START]).to_bytes();
    let nak = PeerEvent::Send(Packet::Response(1, EapType::NAK, &[26]).to_bytes());
    assert_eq!(peer.receive(&start, settings, [0; 16]), Ok(nak));
    let challenge = Server::start(1).0.offer(BOTH, [0; 16]).unwrap();
    peer.receive(&challenge, settings, [0; 16]).unwrap();
    let failure = Packet::Request(3, EapType::MSCHAPV2, b"\x04\x02\0\x09E=691").to_bytes();
    let refusal = peer.receive(&failure, settings, [0; 16]);
    assert_eq!(refusal, Err(EapError::Refused));
}

#[test]
fn a_response_with_a_password_is_no_acknowledgement() {
    let challenge = mschapv2::challenge(1, &[0; 16]);
    let (response, _) = mschapv2::respond(&challenge, b"carol", &nt_hash("a"), &[0; 16]).unwrap();
    let all = [&response[..], &[3], &[4]];
    assert_eq!(all.map(mschapv2::is_acknowledgement), [false, true, true]);
}

/// TLS 1.2 sends the CertificateRequest in the clear.
#[test]
fn the_server_names_its_cas_to_the_peer() {
    let subject = b"the subject of a CA";
    let (mut server, _) = session(TlsRole::Server(vec![subject.to_vec()]), &version::TLS12);
    let (mut peer, _) = session(TlsRole::Peer, &version::TLS12);
    let mut request = vec![tls::START];
    let mut sent = Vec::new();
    while sent.is_empty() || request[0] & 0x40 != 0 {
        let response = peer.step(&request).unwrap().data;
        request = server.step(&response).unwrap().data;
        sent.extend_from_slice(&request[1..]);
    }
    assert!(sent.windows(subject.len()).any(|bytes| bytes == subject));
}

proptest! {
    #[test]
    fn encoding_is_the_inverse_of_parsing(code in 0u8..6, id: u8, body in vec(any::<u8>(), 0..40)) {
        let bytes = [&[code, id, 0, u8::try_from(4 + body.len()).unwrap()], &body[..]].concat();
        if let Ok(packet) = Packet::parse(&bytes) {
            prop_assert_eq!(packet.to_bytes(), bytes.clone());
        }
        prop_assert!(Packet::parse(&bytes[..bytes.len() - 1]).is_err());
    }

    #[test]
    fn no_packets_succeed_without_the_password(
        packets in vec((prop::sample::select(vec![1u8, 3, 13, 26]), 0u8..5, vec(any::<u8>(), 0..80)), 1..8),
    ) {
        let own_hash = hash("right");
        let settings = PeerSettings { identity: b"carol", methods: BOTH, nt_hash: Some(&own_hash) };
        let mut server = Server::start(0).0;
        let mut peer = Peer::default();
        for (kind, opcode, rest) in packets {
            let size = if opcode == 1 { 16 } else { 49 };
            let data = [&[opcode, 0, 0, 0, size], &rest[..]].concat();
            let response = Packet::Response(server.id(), EapType(kind), &data).to_bytes();
            match server.receive(&response, [0; 16]) {
                Ok(ServerEvent::Identity(_)) => drop(server.offer(BOTH, [0; 16])),
                Ok(ServerEvent::Password(given)) => prop_assert!(given.verify(own_hash.expose()).is_none()),
                event => prop_assert!(!matches!(event, Ok(ServerEvent::Success(_)))),
            }
            let request = Packet::Request(0, EapType(kind), &data).to_bytes();
            let _ = peer.receive(&request, settings, [0; 16]);
            let success = Packet::Success(0).to_bytes();
            prop_assert!(peer.receive(&success, settings, [0; 16]).is_err());
        }
    }
}
