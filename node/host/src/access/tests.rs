//! Datagrams go from this host to itself through the table, and `lo` stands for the tunnel device.

use super::*;
use evergate_model::selector::SelectorTemplate;
use evergate_netns::in_namespace;
use socket2::{Domain, Socket, Type};
use std::{
    net::{SocketAddr, TcpListener, UdpSocket},
    process::Command,
    time::Duration,
};

fn table() -> AccessTable {
    for command in [
        "link set lo up mtu 1500",
        "route add local 10.0.0.0/8 dev lo",
        "addr add fd09::1/128 dev lo nodad",
        "addr add fd01::1/128 dev lo nodad",
    ] {
        let status = Command::new("ip").args(command.split(' ')).status();
        assert!(status.unwrap().success(), "{command}");
    }
    let mut table = AccessTable::new("t0", false);
    table.link = libc::ARPHRD_LOOPBACK;
    table
}

fn ruled(to: &[&str], is_confined: bool, rate: Option<u64>) -> Treatment {
    let parse = |text: &&str| text.parse::<SelectorTemplate>().unwrap().resolve(&[]);
    let lists = vec![Arc::new(to.iter().flat_map(parse).collect())];
    let party = Arc::from("alice");
    let policer = rate.map(|rate| Policer { party, rate });
    Treatment::Ruled(Arc::new(Rights { lists, is_confined }), policer)
}

fn arrives(from: &UdpSocket, to: &UdpSocket, len: usize) -> bool {
    let mut datagram = vec![0; len];
    let patience = Duration::from_millis(50);
    to.set_read_timeout(Some(patience)).unwrap();
    from.send_to(&datagram, to.local_addr().unwrap()).is_ok() && to.recv(&mut datagram).is_ok()
}

/// Binds an address that may have been bound before: a process that another test has just forked
/// keeps a closed socket open until it starts its program. The later socket gets the datagrams.
fn bind(at: SocketAddr) -> UdpSocket {
    let socket = Socket::new(Domain::for_address(at), Type::DGRAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind(&at.into()).unwrap();
    socket.into()
}

/// Whether a client and a server exchange datagrams, which is the same in both directions.
fn passes(client: &str, server: &str) -> bool {
    let client = bind(SocketAddr::new(client.parse().unwrap(), 4000));
    let server = bind(server.parse().unwrap());
    let there = arrives(&client, &server, 1);
    assert_eq!(arrives(&server, &client, 1), there);
    there
}

fn connects(from: &str, to: &str) -> bool {
    let listener = TcpListener::bind((to, 0)).unwrap();
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let from = SocketAddr::new(from.parse().unwrap(), 0);
    socket.bind(&from.into()).unwrap();
    let to = listener.local_addr().unwrap().into();
    (socket.connect_timeout(&to, Duration::from_millis(500))).is_ok()
}

#[test]
fn clients_exchange_only_what_their_rights_allow() {
    in_namespace(|| {
        let mut table = table();
        let pools: [IpNet; 2] = ["10.9.0.0/24", "fd09::/64"].map(|net| net.parse().unwrap());
        let to = [
            "10.1.0.0/16[udp/50-60]",
            "10.1.2.0/24[/55-70]",
            "10.1.3.3",
            "10.1.0.0/16[icmp/8]",
            "fd01::/64[udp/53]",
        ];
        let peers = [
            ("10.9.0.1", ruled(&to, false, None)),
            ("fd09::1", ruled(&to, false, None)),
            ("10.8.0.1", ruled(&to, true, None)),
            ("10.9.0.2", Treatment::Exempt),
            ("10.9.0.3", ruled(&["10.8.0.0/15"], false, None)),
        ];
        let mut peers = BTreeMap::from(peers.map(|(at, peer)| (at.parse().unwrap(), peer)));
        table.update(&pools, &peers).unwrap();
        for (client, server, expected) in [
            ("10.9.0.1", "10.1.0.1:60", true),
            ("10.9.0.1", "10.1.0.1:61", false),
            ("10.9.0.1", "10.1.2.1:70", true),
            ("10.9.0.1", "10.1.3.3:9", true),
            ("fd09::1", "[fd01::1]:53", true),
            ("fd09::1", "[fd01::1]:54", false),
            ("10.8.0.1", "10.1.0.1:50", true),
            ("10.8.0.1", "10.2.0.1:50", false),
            ("10.9.0.2", "10.2.0.1:50", true),
            ("10.9.0.7", "10.1.0.1:50", false),
            ("10.9.0.1", "10.9.0.2:50", false),
            ("10.9.0.3", "10.9.0.1:22", true),
            ("10.9.0.3", "10.8.0.1:22", false),
        ] {
            assert_eq!(passes(client, server), expected, "{client} {server}");
        }

        assert!(connects("10.9.0.3", "10.9.0.1") && !connects("10.9.0.1", "10.9.0.3"));

        let dhcp = ["10.2.0.1:67", "10.9.0.1:68"].map(|at| UdpSocket::bind(at).unwrap());
        assert!(arrives(&dhcp[0], &dhcp[1], 1) && !arrives(&dhcp[1], &dhcp[0], 1));

        // More lists than there are positions.
        let one = |n: u8| {
            Arc::new(vec![TrafficSelector::network(
                IpAddr::from([10, 3, 0, n]).into(),
            )])
        };
        let (lists, is_confined) = ((1..=40).map(one).collect(), false);
        let many = Treatment::Ruled(Arc::new(Rights { lists, is_confined }), None);
        peers.insert(IpAddr::from([10, 9, 0, 4]), many);
        table.update(&pools, &peers).unwrap();
        assert!(passes("10.9.0.4", "10.3.0.40:1") && !passes("10.9.0.4", "10.3.0.41:1"));
        assert!(!passes("10.9.0.1", "10.3.0.1:1"));

        peers.clear();
        let limited = ruled(&["10.2.0.0/16"], false, Some(1000));
        peers.insert(IpAddr::from([10, 9, 0, 1]), limited);
        table.update(&pools, &peers).unwrap();
        assert!(passes("10.9.0.1", "10.2.0.1:50") && !passes("10.9.0.1", "10.1.0.1:50"));
        let [client, server] = ["10.9.0.1:1", "10.2.0.1:1"].map(|a| UdpSocket::bind(a).unwrap());
        let large = [(); 3].map(|()| arrives(&client, &server, 60_000));
        assert_eq!(large, [true, true, false]);
        assert!(arrives(&server, &client, 60_000));

        table.update(&pools, &BTreeMap::new()).unwrap();
        table.table.lose();
        assert!(table.notice_loss());
        table.set(&pools, &BTreeMap::new()).unwrap();
        assert!(!passes("10.9.0.1", "10.2.0.1:50"));
    });
}

#[test]
fn fragments_and_pings_pass_and_nft_shows_the_table() {
    in_namespace(|| {
        let mut table = table();
        let to = ["10.1.0.1[udp/50]", "10.1.0.2[icmp/8]", "fd01::1[udp/50]"];
        let peers =
            ["10.9.0.1", "fd09::1"].map(|at| (at.parse().unwrap(), ruled(&to, false, None)));
        table.update(&[], &peers.into()).unwrap();
        for ends in [
            ["10.9.0.1:1", "10.1.0.1:50"],
            ["[fd09::1]:1", "[fd01::1]:50"],
        ] {
            let [client, server] = ends.map(|at| UdpSocket::bind(at).unwrap());
            assert!(arrives(&client, &server, 4000) && arrives(&server, &client, 4000));
        }
        let run = |line: &str| Command::new("sh").args(["-c", line]).output().unwrap();
        let ping = |to: &str| {
            run(&format!("ping -c1 -W0.5 -I 10.9.0.1 {to}"))
                .status
                .success()
        };
        assert!(ping("10.1.0.2") && !ping("10.1.0.1"));
        let shown = run("nft list ruleset");
        assert!(
            shown.status.success() && shown.stderr.is_empty(),
            "{shown:?}"
        );
    });
}
