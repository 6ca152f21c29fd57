//! FreeRADIUS's accounting records for a session whose SAs and members come and go.

use super::{G, accounted};
use anyhow::ensure;
use evergate_cluster_tests::cluster::{MEMBERS, Trio};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::freeradius::{Detail, FreeRadius};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, millis, secs, until};
use std::collections::BTreeSet;
use std::net::UdpSocket;

/// One direction of the tunnel, with the number of packets that have come through.
struct Direction {
    from: UdpSocket,
    to: UdpSocket,
    /// The size of each IP packet.
    size: usize,
    arrived: usize,
}

impl Direction {
    fn new(trio: &Trio, from: (&str, &str), to: (&str, &str), size: usize) -> Result<Self> {
        let bind = |(host, at): (&str, &str)| trio.lab.on(host, || Ok(UdpSocket::bind((at, 0))?));
        let from = bind(from)?;
        let to = bind(to)?;
        to.set_read_timeout(Some(millis(200)))?;
        Ok(Self {
            from,
            to,
            size,
            arrived: 0,
        })
    }

    /// Sends until `count` more packets have arrived, and then none is under way.
    fn carry(&mut self, count: usize) -> Result<()> {
        for _ in 0..count {
            let mut sent = 0_u8;
            let mut buffer = [0; 1500];
            until(secs(30), "a packet arrives", || {
                sent = sent.wrapping_add(1);
                let payload = vec![sent; self.size - 28];
                self.from.send_to(&payload, self.to.local_addr()?)?;
                while buffer[0] != sent {
                    self.to.recv(&mut buffer)?;
                    self.arrived += 1;
                }
                Ok(true)
            })?;
        }
        Ok(())
    }
}

struct Traffic([Direction; 2]);

impl Traffic {
    fn new(trio: &Trio) -> Result<Self> {
        let peer = ("peer1", "10.10.1.1");
        let host = ("host", "10.10.2.10");
        let input = Direction::new(trio, peer, host, 100)?;
        Ok(Self([input, Direction::new(trio, host, peer, 900)?]))
    }

    fn carry(&mut self) -> Result<()> {
        self.0[0].carry(7)?;
        self.0[1].carry(3)
    }

    /// Packets and octets of the input, then of the output.
    fn counts(&self) -> Vec<usize> {
        let of = |d: &Direction| [d.arrived, d.arrived * d.size];
        self.0.iter().flat_map(of).collect()
    }
}

fn counts(record: &Detail) -> Vec<usize> {
    let names = [
        "Input-Packets",
        "Input-Octets",
        "Output-Packets",
        "Output-Octets",
    ];
    let of = |name: &&str| record.get(&format!("Acct-{name}"))?.parse().ok();
    names.iter().filter_map(of).collect()
}

/// The server is asked over IPv6, and the peer comes over IPv4.
#[drill]
fn one_session_is_booked_exactly_across_rekeys_a_handover_and_kills() -> Result<()> {
    let settings = "servers = [\"2001:db8:5::5\"]\ninterim_interval = \"1s\"\ntimeout = \"5s\"";
    let (mut trio, mut server) = accounted(settings)?;
    let first = trio.up(G)?;
    assert_eq!(server.record("Start", 0)?["User-Name"], "peer1.test");
    // An interim update shows that the Start is acknowledged.
    server.record("Interim-Update", 0)?;
    let mut traffic = Traffic::new(&trio)?;
    traffic.carry()?;
    trio.peer.rekey_child(C1)?;
    trio.agree_on(G, 1, |now| now.child.is_disjoint(&first.child))?;
    traffic.carry()?;
    trio.peer.rekey_ike(C1)?;
    trio.agree_on(G, 1, |now| now.ike.is_disjoint(&first.ike))?;
    let active = trio.active(G)?;
    traffic.carry()?;
    trio.move_to(active, G, (active + 1) % MEMBERS)?;
    let active = trio.active(G)?;
    traffic.carry()?;

    // Only traffic that is not yet replicated would be lost with its member.
    until(secs(60), "an interim update has all traffic", || {
        let last = server.records("Interim-Update").pop().map(|r| counts(&r));
        ensure!(
            last == Some(traffic.counts()),
            "{last:?} {:?}",
            traffic.counts()
        );
        Ok(true)
    })?;
    trio.members[active].kill9()?;
    trio.agree(G, 1)?;
    trio.start_again(active)?;
    trio.has_caught_up(active)?;
    traffic.carry()?;

    // The Stop waits for the server, and outlasts the member that could not deliver it.
    server.kill()?;
    trio.peer.terminate(C1)?;
    let active = trio.active(G)?;
    until(secs(60), "an alert is raised", || {
        let alerts = trio.members[active].ctl(&["alerts"])?;
        Ok(alerts.contains("[2001:db8:5::5]:1813 does not answer"))
    })?;
    trio.members[active].kill9()?;
    server.start()?;
    let stop = server.record("Stop", 0)?;
    assert_eq!(counts(&stop), traffic.counts());
    assert_eq!(stop["Acct-Terminate-Cause"], "User-Request");
    assert!(stop["Acct-Delay-Time"].parse::<u32>()? >= 5, "{stop:?}");

    // A further session shows that nothing more comes of the first.
    trio.up(G)?;
    server.record("Start", 1)?;
    let mut all = server.records("");
    all.retain(|record| record["Acct-Session-Id"] == stop["Acct-Session-Id"]);
    let distinct = |name: &str| all.iter().map(|r| &r[name]).collect::<BTreeSet<_>>().len();
    assert_eq!(distinct("Acct-Unique-Session-Id"), 1, "{all:?}");
    assert!(distinct("Packet-Src-IPv6-Address") > 1);
    assert!(all.iter().map(counts).is_sorted(), "{all:?}");
    assert_eq!((all.last(), server.records("Stop").len()), (Some(&stop), 1));
    assert_eq!(server.records("Start").len(), 2);
    a_repeated_stop_is_the_same(&mut trio, &server, active)?;
    drop(server);
    trio.finish().map(drop)
}

/// Ends the second session while the server's answers get lost, so that two members send its Stop.
fn a_repeated_stop_is_the_same(trio: &mut Trio, server: &FreeRadius, dead: usize) -> Result<()> {
    let id = server.record("Start", 1)?["Acct-Unique-Session-Id"].clone();
    let booked = |status: &str| {
        let mut all = server.records(status);
        all.retain(|record| record["Acct-Unique-Session-Id"] == id);
        all
    };
    until(secs(60), "its Start is acknowledged", || {
        Ok(!booked("Interim-Update").is_empty())
    })?;
    server.answer_no_stops()?;
    trio.peer.terminate(C1)?;
    until(secs(60), "the Stop is booked", || {
        Ok(!booked("Stop").is_empty())
    })?;
    let first = trio.active(G)?;
    // The numbers of the three members add up to three.
    trio.move_to(first, G, MEMBERS - first - dead)?;
    until(secs(60), "the successor repeats it", || {
        let stops = booked("Stop");
        let senders = stops.iter().map(|stop| &stop["Packet-Src-IPv6-Address"]);
        Ok(senders.collect::<BTreeSet<_>>().len() == 2)
    })?;
    let mut stops = booked("Stop");
    // These are about the datagram, and not about the session.
    let own = ["Timestamp", "Message-Authenticator", "Acct-Delay-Time"];
    for stop in &mut stops {
        stop.retain(|name, _| !own.contains(&&name[..]) && !name.starts_with("Packet-"));
    }
    ensure!(stops.iter().all(|stop| *stop == stops[0]), "{stops:?}");
    Ok(())
}
