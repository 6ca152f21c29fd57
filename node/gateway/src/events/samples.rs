//! Sample records for tests of event subscribers.

use evergate_ike::{
    crypto::{Encryption, EspSuite, Group, IkeKeys, IkeSuite, Prf},
    identity::Identity,
    record::{
        ChildRecord, ChildState, Established, InboundWindow, OutboundWindow, Path, Phase, Record,
        Role,
    },
};
use evergate_model::{
    GatewayId, Mode, SaId, Secret, Transport, UnixMillis, selector::TrafficSelector,
};

/// A live Child SA of the child `name`.
pub(crate) fn child(name: &str, spi_in: u32) -> ChildRecord {
    let host = |text: &str| vec![TrafficSelector::network(text.parse().unwrap())];
    ChildRecord {
        name: name.to_owned(),
        spi_in,
        spi_out: !spi_in,
        suite: EspSuite {
            encryption: Encryption::ChaCha20Poly1305,
            integrity: None,
            additional: Default::default(),
            group: None,
            esn: true,
            wesp: false,
        },
        key_in: Secret::new(vec![1; 36]),
        key_out: Secret::new(vec![2; 36]),
        mode: Mode::Tunnel,
        interface: None,
        local_ts: host("10.1.0.1/32"),
        remote_ts: host("10.2.0.1/32"),
        created: UnixMillis(0),
        rekey_at: None,
        expires_at: None,
        initiated: false,
        deadline: None,
        lowest_nonce: Vec::new(),
        per_cpu: None,
        replaces: None,
        state: ChildState::Live,
    }
}

/// An established IKE SA of connection `c` with a peer.
pub(crate) fn established(id: u64, children: Vec<ChildRecord>) -> Record {
    let key = |n| Secret::new(vec![n; 36]);
    let identity = |name: &str| Identity::Fqdn(name.into());
    let established = Established {
        suite: IkeSuite {
            encryption: Encryption::AesGcm16 { key_bits: 256 },
            integrity: None,
            additional: Default::default(),
            prf: Prf::HmacSha256,
            group: Group::Curve25519,
        },
        keys: IkeKeys {
            d: key(1),
            ei: key(2),
            er: key(3),
            pi: key(4),
            pr: key(5),
        },
        local_id: identity("us.example"),
        remote_id: identity("peer.example"),
        initial_contact: false,
        authenticated: UnixMillis(0),
        full_transcript: false,
        initiated: false,
        reauth_at: None,
        successor: None,
        rekey_at: None,
        expires_at: None,
        peer_vips: Vec::new(),
        has_dhcp_lease: false,
        our_vips: Vec::new(),
        our_dns: None,
        message_id_sync: false,
        replay_counter_sync: false,
        children,
        follow_ups: Vec::new(),
        collision: None,
        sync_request: None,
        sync_answer: None,
        mobike: None,
        qcd: Default::default(),
        replaced_by: None,
        rekeys_paid_at: UnixMillis::default(),
        deadline: None,
        child_due: None,
        owed_deletes: Vec::new(),
        login: None,
        proof: Default::default(),
        resumed: None,
        resumption: None,
    };
    Record {
        id: SaId(id),
        gateway: GatewayId(0),
        revision: 1,
        role: Role::Responder,
        remote_spi: 7,
        connection: "c".into(),
        path: Path {
            transport: Transport::Udp,
            local: "192.0.2.1:500".parse().unwrap(),
            remote: "192.0.2.2:500".parse().unwrap(),
            nat_local: false,
            nat_remote: false,
        },
        fragmentation: false,
        created: UnixMillis(0),
        inbound: InboundWindow {
            next: 2,
            size: 1,
            answered: Vec::new(),
        },
        outbound: OutboundWindow::default(),
        succeeds: None,
        redirect: Default::default(),
        phase: Phase::Established(Box::new(established)),
    }
}
