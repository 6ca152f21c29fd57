//! Sample policies and records for the tests of all crates. A test names the fields that it cares
//! about, and takes the others from here: `Connection { mobike: true, ..samples::connection() }`.

use crate::{
    crypto::{Encryption, EspSuite, Group, IkeKeys, IkeSuite, Prf},
    identity::{IdPattern, Identity},
    policy::{
        Authentication, ChildConfig, ChildMode, Childless, Connection, EnableTcp, FRAGMENT_SIZE,
        Fragmentation, IkeVolume, RedirectPolicy, StartAction, Unique, Volume, Wesp,
    },
    record::{
        CachedResponse, ChildRecord, ChildState, Established, InboundWindow, OutboundWindow, Path,
        Phase, Record, Role,
    },
};
use evergate_model::{
    GatewayId, HeaderPolicy, HwOffload, Marks, Mode, SaId, Secret, ShortList, Transport,
    UnixMillis, alias::Aliases,
};
use std::time::Duration;

/// The connection `c` for any peer, without proposals, children or timers.
pub fn connection() -> Connection {
    Connection {
        name: "c".into(),
        local_addrs: vec![],
        remote_addrs: vec![],
        remote_port: 500,
        enable_tcp: EnableTcp::No,
        tcp_remote_port: 4500,
        proposals: vec![].into(),
        local_id: None,
        remote_id: IdPattern::Any,
        auth: Authentication::default(),
        encap: false,
        vips: vec![],
        pools: vec![],
        rekey_time: Duration::ZERO,
        reauth_time: Duration::ZERO,
        over_time: Duration::ZERO,
        rand_time: Duration::ZERO,
        bytes: IkeVolume::default(),
        packets: IkeVolume::default(),
        dpd_delay: Duration::ZERO,
        accounting: None,
        crash_detection: Default::default(),
        message_id_sync: false,
        window_size: 1,
        keyingtries: 0,
        mobike: false,
        return_routability: true,
        redirect: RedirectPolicy::No,
        redirect_in_auth: false,
        follow_redirects: true,
        remote_names: vec![],
        childless: Childless::Allow,
        unique: Unique::No,
        max_devices: 0,
        access_rules: false,
        route_all: false,
        local_users: false,
        always_up: false,
        disabled: false,
        fragmentation: Fragmentation::Yes,
        fragment_size: FRAGMENT_SIZE,
        session_resumption: false,
        children: vec![],
    }
}

/// The child `net` in tunnel mode, without selectors, proposals or timers.
pub fn child_config() -> ChildConfig {
    ChildConfig {
        name: "net".into(),
        local_ts: vec![],
        remote_ts: vec![],
        mode: ChildMode::Tunnel,
        esp_proposals: vec![].into(),
        rekey_time: Duration::ZERO,
        life_time: Duration::ZERO,
        is_life_time_strict: false,
        rand_time: Duration::ZERO,
        bytes: Volume::default(),
        packets: Volume::default(),
        start_action: StartAction::None,
        close_action: StartAction::None,
        dpd_action: StartAction::None,
        replay_window: 1024,
        headers: HeaderPolicy::default(),
        marks: Marks::default(),
        interface: None,
        aliases: Aliases::default(),
        pass_other_traffic: false,
        pass_from: Vec::new(),
        priority: 0,
        wesp: Wesp::No,
        per_cpu_sas: false,
        max_per_cpu_sas: 64,
        hw_offload: HwOffload::No,
        inactivity: Duration::ZERO,
        nat: crate::policy::ChildNat::default(),
        updown: None,
    }
}

/// A live Child SA of the child `net`, without selectors.
pub fn child(spi_in: u32) -> ChildRecord {
    ChildRecord {
        name: "net".into(),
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
        local_ts: ShortList::default(),
        remote_ts: ShortList::default(),
        created: UnixMillis(0),
        rekey_at: None,
        expires_at: None,
        initiated: false,
        deadline: None,
        aliases: Aliases::default(),
        lowest_nonce: vec![3; 32],
        per_cpu: None,
        replaces: None,
        state: ChildState::Live,
    }
}

/// The established phase of an IKE SA between `us.example` and `peer.example`.
pub fn established(children: Vec<ChildRecord>) -> Established {
    let key = |n| Secret::new(vec![n; 36]);
    let identity = |name: &str| Identity::Fqdn(name.into());
    Established {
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
        basis: None,
        initial_contact: false,
        authenticated: UnixMillis(0),
        full_transcript: false,
        initiated: false,
        reauth_at: None,
        successor: None,
        rekey_at: None,
        expires_at: None,
        peer_vips: vec![],
        has_dhcp_lease: false,
        our_vips: vec![],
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
    }
}

/// The first revision of a responder's IKE SA of the connection `c`, in gateway 0.
pub fn record(id: u64, phase: Phase) -> Record {
    Record {
        id: SaId(id),
        gateway: GatewayId(0),
        revision: 1,
        role: Role::Responder,
        remote_spi: 7,
        connection: "c".into(),
        path: Path {
            transport: Transport::Udp,
            local: ([192, 0, 2, 1], 500).into(),
            remote: ([192, 0, 2, 2], 500).into(),
            nat_local: false,
            nat_remote: false,
        },
        fragmentation: false,
        created: UnixMillis(0),
        inbound: InboundWindow {
            next: 2,
            size: 1,
            answered: vec![CachedResponse {
                id: 1,
                response: vec![vec![9; 80]],
            }]
            .into(),
        },
        outbound: OutboundWindow::default(),
        succeeds: None,
        redirect: Default::default(),
        phase,
    }
}
