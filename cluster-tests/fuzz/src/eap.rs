//! Fuzzes EAP: the input is an attacker between our server and our peer.
//!
//! The first byte chooses the methods and the peer's password. Then an action follows for each
//! packet, whichever end sent it; after the last action, packets pass unchanged.

use crate::allocations::within;
use arbitrary::Unstructured;
use evergate_eap::{
    EapError, Method, Packet, Peer, PeerEvent, PeerSettings, Server, ServerEvent, TlsRole,
    TlsSession, TlsSettings, TlsTurn, nt_hash,
};
use evergate_model::Secret;
use rcgen::{CertificateParams, KeyPair, PKCS_ED25519};
use std::sync::OnceLock;

/// The attacker's actions. Each but the first two is followed by a position or length in two bytes.
pub(crate) mod action {
    /// Passes the packet on.
    pub(crate) const PASS: u8 = 0;
    /// Passes it on, but TLS gets its records in two fragments, cut where the next byte says.
    pub(crate) const CUT: u8 = 1;
    /// Changes a byte by the next one.
    pub(crate) const CHANGE: u8 = 2;
    /// Sends an earlier packet of either end.
    pub(crate) const REPLAY: u8 = 3;
    /// Keeps code and identifier, and replaces type and data.
    pub(crate) const FORGE: u8 = 4;
    /// Replaces the whole packet.
    pub(crate) const REPLACE: u8 = 5;
}

const METHODS: [&[Method]; 4] = [
    &[Method::Mschapv2],
    &[Method::Tls],
    &[Method::Mschapv2, Method::Tls],
    &[Method::Tls, Method::Mschapv2],
];

/// More round trips than a conversation needs.
const ROUNDS: usize = 40;

/// Plays a conversation.
///
/// # Panics
/// If an end succeeds without the other's password or certificate, the ends get different keys, or
/// a conversation fails that nobody has disturbed.
pub fn eap(input: &[u8]) {
    let [setup, script @ ..] = input else {
        return;
    };
    let [offered, known] = [setup & 3, (setup >> 2) & 3].map(|n| METHODS[usize::from(n)]);
    let knows_password = setup & 16 == 0;
    let mut talk = Conversation::new(script);
    let password = if knows_password { "right" } else { "wrong" };
    let result = within(1 << 20, || talk.play(offered, known, password));
    for end in [&talk.server, &talk.peer] {
        let is_proven = knows_password || (end.msk.is_some() && end.msk == end.tls_msk);
        assert!(end.msk.is_none() || is_proven, "success without a proof");
    }
    if let (Some(ours), Some(theirs)) = (&talk.server.msk, &talk.peer.msk) {
        assert_eq!(ours, theirs, "the ends have different keys");
    }
    if !talk.wire.is_disturbed {
        let method = offered.iter().find(|method| known.contains(method));
        let is_due = method.is_some_and(|method| knows_password || *method == Method::Tls);
        assert_eq!(talk.peer.msk.is_some(), is_due, "{result:?}");
    }
}

struct Conversation<'a> {
    wire: Wire<'a>,
    server: End,
    peer: End,
}

impl<'a> Conversation<'a> {
    fn new(script: &'a [u8]) -> Self {
        let [server, peer] = credentials();
        let wire = Wire {
            script: Unstructured::new(script),
            heard: Vec::new(),
            cut: None,
            is_disturbed: false,
        };
        let (server, peer) = (End::new(server, peer), End::new(peer, server));
        Self { wire, server, peer }
    }

    /// Both ends are restored from their encoding before each packet, as after a takeover.
    fn play(&mut self, offered: &[Method], known: &[Method], word: &str) -> Result<(), EapError> {
        let hash = Secret::new(nt_hash(word).to_vec());
        let settings = PeerSettings {
            identity: b"EXAMPLE\\carol",
            methods: known,
            nt_hash: Some(&hash),
        };
        let (mut server, mut request) = Server::start(254);
        let mut peer = Peer::default();
        for _ in 0..ROUNDS {
            let stored = postcard::to_vec(&(server, peer)).expect("plain values");
            (server, peer) = postcard::from_bytes(&stored).expect("what was written");
            let packet = self.wire.carry(request);
            let response = match peer.receive(&packet, settings, [1; 16])? {
                PeerEvent::Send(response) => response,
                PeerEvent::Tls { data, is_first } => {
                    peer.send_tls(self.peer.tls(data, is_first, self.wire.cut)?)
                }
                PeerEvent::Success(msk) => {
                    self.peer.msk = Some(msk);
                    break;
                }
            };
            request = self.serve(&mut server, response, offered)?;
        }
        Ok(())
    }

    /// Gives a response to the server, and returns its next packet.
    fn serve(
        &mut self,
        server: &mut Server,
        response: Vec<u8>,
        offered: &[Method],
    ) -> Result<Vec<u8>, EapError> {
        let packet = self.wire.carry(response);
        Ok(match server.receive(&packet, [2; 16])? {
            ServerEvent::Identity(_) => server.offer(offered, [3; 16]).expect("a method"),
            ServerEvent::Send(request) => request,
            ServerEvent::Password(response) => match response.verify(&nt_hash("right")) {
                Some(proof) => server.accept_password(proof),
                None => Packet::Failure(server.id()).to_bytes(),
            },
            ServerEvent::Tls { data, is_first } => {
                server.send_tls(self.server.tls(data, is_first, self.wire.cut)?)
            }
            ServerEvent::Success(msk) => {
                self.server.msk = Some(msk);
                Packet::Success(server.id()).to_bytes()
            }
        })
    }
}

/// The attacker.
struct Wire<'a> {
    script: Unstructured<'a>,
    heard: Vec<Vec<u8>>,
    /// Where the TLS records of the last packet are cut.
    cut: Option<u8>,
    is_disturbed: bool,
}

impl Wire<'_> {
    /// Returns what arrives in place of a packet.
    fn carry(&mut self, packet: Vec<u8>) -> Vec<u8> {
        let encoded = |bytes: &[u8]| Packet::parse(bytes).map(Packet::to_bytes);
        assert_eq!(encoded(&packet).as_ref(), Ok(&packet));
        self.heard.push(packet.clone());
        self.cut = None;
        match self.byte() % 6 {
            action::PASS => packet,
            action::CUT => {
                let length = self.byte();
                self.cut = (!self.is_disturbed).then_some(length);
                packet
            }
            action => {
                let other = self.disturb(action, packet);
                assert!(encoded(&other).ok().is_none_or(|e| other.starts_with(&e)));
                other
            }
        }
    }

    fn disturb(&mut self, action: u8, mut packet: Vec<u8>) -> Vec<u8> {
        self.is_disturbed = true;
        let number = usize::from(u16::from_be_bytes([self.byte(), self.byte()]));
        match action {
            action::CHANGE => {
                let at = number % packet.len();
                packet[at] ^= self.byte();
                packet
            }
            action::REPLAY => self.heard[number % self.heard.len()].clone(),
            action::FORGE => {
                let body = self.bytes(number);
                let length = u16::try_from(4 + body.len()).unwrap_or(u16::MAX);
                [&packet[..2], &length.to_be_bytes(), &body].concat()
            }
            action::REPLACE.. => self.bytes(number),
            _ => packet,
        }
    }

    fn byte(&mut self) -> u8 {
        self.script.arbitrary().unwrap_or_default()
    }

    fn bytes(&mut self, most: usize) -> Vec<u8> {
        let count = most.min(self.script.len());
        self.script.bytes(count).unwrap_or_default().to_vec()
    }
}

/// An end's TLS session, and its results.
struct End {
    own: &'static TlsSettings,
    other: &'static TlsSettings,
    session: Option<TlsSession>,
    /// The certificates that the session has shown.
    shown: Vec<Vec<u8>>,
    tls_msk: Option<Secret>,
    /// The key with which the conversation has succeeded.
    msk: Option<Secret>,
}

impl End {
    fn new(own: &'static TlsSettings, other: &'static TlsSettings) -> Self {
        Self {
            own,
            other,
            session: None,
            shown: Vec::new(),
            tls_msk: None,
            msk: None,
        }
    }

    /// Gives type data to the session. If it is a flight's last fragment, it may be cut in two.
    fn tls(&mut self, data: &[u8], is_first: bool, cut: Option<u8>) -> Result<TlsTurn, EapError> {
        if is_first {
            self.session = Some(TlsSession::new(self.own)?);
            self.shown.clear();
        }
        let session = self.session.as_mut().expect("the first packet made it");
        let turn = match (data, cut) {
            ([0, records @ ..], Some(cut)) if records.len() > 1 => {
                let (first, last) = records.split_at(1 + usize::from(cut) % (records.len() - 1));
                let acknowledgement = session.step(&[&[0x40], first].concat())?;
                assert_eq!((acknowledgement.data, acknowledgement.msk), (vec![0], None));
                session.step(&[&[0], last].concat())?
            }
            _ => session.step(data)?,
        };
        if let Some(evidence) = &turn.evidence {
            self.shown.clone_from(&evidence.certificates);
        }
        if turn.msk.is_some() {
            assert!(
                self.shown == self.other.chain,
                "a key without the certificate"
            );
            self.tls_msk.clone_from(&turn.msk);
        }
        Ok(turn)
    }
}

/// The server's and the peer's. Their certificates need several fragments, and Ed25519 keeps the
/// lengths of packets the same in each run.
fn credentials() -> &'static [TlsSettings; 2] {
    static CREDENTIALS: OnceLock<[TlsSettings; 2]> = OnceLock::new();
    let of = |role| {
        let names: Vec<String> = (0..60).map(|n| format!("host-{n}.example.org")).collect();
        let key = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
        let mut params = CertificateParams::new(names).expect("names");
        params.serial_number = Some(vec![1].into());
        let certificate = params.self_signed(&key).expect("a certificate");
        TlsSettings {
            role,
            chain: vec![certificate.der().to_vec()],
            key: Secret::new(key.serialize_der()),
        }
    };
    CREDENTIALS.get_or_init(|| [TlsRole::Server(Vec::new()), TlsRole::Peer].map(of))
}
