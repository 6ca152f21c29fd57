use super::*;
use crate::nftables::{Expression, NftFamily, Nftables, Transaction};
use evergate_netns::in_namespace;
use std::{
    net::{SocketAddr, UdpSocket},
    process::Command,
    time::Duration,
};

fn tuple([source, destination]: [&str; 2]) -> FlowTuple {
    let end = |text: &str| {
        let address: SocketAddr = text.parse().unwrap();
        (address.ip(), address.port())
    };
    FlowTuple {
        source: end(source),
        destination: end(destination),
    }
}

fn flow(protocol: u8, original: [&str; 2], reply: [&str; 2]) -> TimedFlow {
    let key = FlowKey {
        original: tuple(original),
        protocol,
        zone: 0,
    };
    let state = FlowState {
        reply: tuple(reply),
        protocol: match protocol {
            6 => ProtocolState::ESTABLISHED,
            _ => ProtocolState::Unknown,
        },
        is_answered: true,
        is_assured: true,
        mark: 7,
        timeout: 0,
    };
    (key, state, 100)
}

/// Makes the kernel track connections, and translate those that it is told to.
fn track() {
    let up = Command::new("ip")
        .args(["link", "set", "lo", "up"])
        .status();
    assert!(up.unwrap().success());
    let mut rules = Transaction::default();
    rules.add_table(NftFamily::Inet, "t");
    for (chain, hook) in [("in", 0), ("local", 3), ("out", 4)] {
        rules.add_nat_chain("t", chain, (hook, 0));
    }
    rules.add_rule(NftFamily::Inet, "t", "out", &[Expression::Translated]);
    Nftables::open().unwrap().commit(rules).unwrap();
}

/// All entries in order, with their timeouts apart.
fn listed() -> Vec<TimedFlow> {
    let mut dump = FlowDump::begin().unwrap();
    let mut all = Vec::new();
    while !dump.read(&mut all).unwrap() {}
    all.sort_by_key(|(key, _)| *key);
    let split = |(key, state): FlowChange| {
        let state = state.unwrap();
        let timeout = state.timeout.next_multiple_of(100);
        (
            key,
            FlowState {
                timeout: 0,
                ..state
            },
            timeout,
        )
    };
    all.into_iter().map(split).collect()
}

#[test]
fn entries_are_read_as_they_were_written() {
    in_namespace(|| {
        let mut flows = vec![
            flow(
                6,
                ["10.0.0.1:1", "10.0.0.2:2"],
                ["10.0.0.2:2", "10.0.0.1:1"],
            ),
            flow(
                6,
                ["10.0.0.1:3", "10.0.0.2:2"],
                ["10.0.0.4:4", "10.0.0.3:5"],
            ),
            flow(
                17,
                ["[fd00::1]:1", "[fd00::2]:2"],
                ["[fd00::2]:2", "[fd00::3]:9"],
            ),
            flow(
                1,
                ["10.0.0.1:77", "10.0.0.2:0"],
                ["10.0.0.2:0", "10.0.0.3:78"],
            ),
            flow(
                58,
                ["[fd00::1]:77", "[fd00::2]:0"],
                ["[fd00::2]:0", "[fd00::1]:77"],
            ),
            flow(
                50,
                ["10.0.0.1:0", "10.0.0.2:0"],
                ["10.0.0.2:0", "10.0.0.3:0"],
            ),
        ];
        // More than fit into a datagram, in either direction.
        for port in 1000..1500 {
            let (key, state, timeout) = flows[0];
            let original = FlowTuple {
                source: (key.original.source.0, port),
                ..key.original
            };
            let reply = original.reversed();
            flows.push((
                FlowKey { original, ..key },
                FlowState { reply, ..state },
                timeout,
            ));
        }
        flows.sort_by_key(|(key, ..)| *key);
        let mut kernel = Conntrack::open().unwrap();
        for _ in 0..2 {
            kernel.replace(&flows).unwrap();
            assert_eq!(listed(), flows);
        }

        flows.iter_mut().for_each(|flow| flow.2 = 500);
        kernel.remove(&[flows[0].0, flows[0].0]).unwrap();
        assert_eq!(kernel.renew(&flows).unwrap(), flows[..1]);
        assert_eq!(listed(), flows[1..]);
    });
}

#[test]
fn an_entry_displaces_one_that_has_its_translated_port() {
    in_namespace(|| {
        let reply = ["10.0.0.2:2", "10.0.0.3:5"];
        let [old, new] = ["10.0.0.1:1", "10.0.0.9:1"].map(|from| flow(6, [from, reply[0]], reply));
        let mut kernel = Conntrack::open().unwrap();
        kernel.replace(&[old]).unwrap();
        kernel.replace(&[new]).unwrap();
        assert_eq!(listed(), [new]);
    });
}

#[test]
fn a_written_entry_translates_packets_and_its_end_is_reported() {
    in_namespace(|| {
        track();
        let client = "127.0.0.2:2";
        let server = "127.0.0.3:3";
        let translated = "127.0.0.9:9";
        let written = flow(17, [client, server], [server, translated]);
        let mut kernel = Conntrack::open().unwrap();
        let mut events = FlowEvents::open(kernel.port()).unwrap();
        kernel.replace(&[written]).unwrap();
        events.listen(true).unwrap();
        kernel.renew(&[written]).unwrap();

        let [from, to] = [client, server].map(|at| UdpSocket::bind(at).unwrap());
        to.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        from.send_to(b"x", server).unwrap();
        assert_eq!(to.recv_from(&mut [0]).unwrap().1.to_string(), translated);

        Conntrack::open().unwrap().remove(&[written.0]).unwrap();
        let mut changes = Vec::new();
        assert_eq!(events.read(9, &mut changes), Reading::Done);
        assert_eq!(changes, [(written.0, None)]);
    });
}
