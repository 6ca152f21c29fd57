//! A majority that cannot serve leaves the gateway to its owner, and one that takes it does no harm
//! (invariants 10 to 12). The peer is strongSwan as shipped, and all timers are the defaults.

use anyhow::ensure;
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::cluster::{MEMBERS, Network, Pace, Trio, host};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::ecmp::{Ecmp, Gateways};
use evergate_cluster_tests::fencer::logged;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use std::time::Duration;

const G: &str = "g1";

/// The owner, and a member that could succeed it.
const OWNER: usize = 0;
const STANDBY: usize = 1;

/// Datagrams in each direction and second.
const RATE: u64 = 100;

/// A second site, which is on the far side of a split of the outer network.
const FAR_SITE: &str = "[connections.far]\nremote_addrs = ['192.0.2.3']\nlocal.id = 'gw.test'
remote.id = 'far.test'\nchildren.net = { local_ts = ['10.10.2.0/24'], remote_ts = ['10.10.3.0/24'] }
[secrets.far]\nids = ['far.test']\nsecret = '3b0c6f1e9a7d42c8b5e1f0a69d2c7e84'\n[gateways.g1]";

/// A cluster with firewalls, and a tunnel with traffic at [`OWNER`].
struct Site {
    flow: Flow,
    sas: Spis,
    trio: Trio,
}

impl Site {
    fn start(change: impl FnOnce(&mut Trio) -> Result<()>) -> Result<Self> {
        let mut trio = Trio::with_defaults()?;
        // As `ctl site add` writes it.
        trio.configure_all("connections.c1", "dpd_delay = '30s'")?;
        trio.install_firewalls()?;
        change(&mut trio)?;
        trio.start_members(&[])?;
        trio.move_to(OWNER, G, OWNER)?;
        let sas = trio.up(G)?;
        trio.is_well(OWNER)?;
        // The firewall lets only the peer begin a flow.
        trio.on_all_hosts(&[
            "nft",
            "add rule inet firewall forward meta l4proto udp accept",
        ])?;
        let flow = trio.traffic(V4, 1000 / RATE)?;
        let site = Self { flow, sas, trio };
        site.carries(secs(1))?;
        Ok(site)
    }

    /// Starts a site whose other room has a peer too, and lets the majority there take over.
    fn with_two_owners() -> Result<Self> {
        let site = Self::start(|trio| {
            trio.lab.add_peer(3)?;
            trio.members
                .iter()
                .try_for_each(|m| m.reconfigure("[gateways.g1]", FAR_SITE))
        })?;
        site.trio.split(OWNER, &Network::ALL)?;
        site.successor()?;
        Ok(site)
    }

    fn successor(&self) -> Result<usize> {
        let mut found = None;
        until(secs(30), "the majority takes over", || {
            found = (STANDBY..MEMBERS).find(|n| self.trio.serves(*n, G).unwrap_or(false));
            Ok(found.is_some())
        })?;
        Ok(found.unwrap_or(STANDBY))
    }

    /// Waits until the datagrams of this much time have arrived.
    fn carries(&self, time: Duration) -> Result<()> {
        let count = usize::try_from(time.as_secs() * RATE)?;
        self.flow.runs(count, time * 2 + secs(10))
    }

    /// Lets the split last, and repairs it. The SAs and the connections that were opened meanwhile
    /// must live on, with no gap longer than that of a takeover.
    fn outlives(mut self, split: Duration) -> Result<Trio> {
        let connections = self.trio.connect(V4, 4, secs(1))?;
        self.carries(split)?;
        let repaired = now();
        self.trio.repair()?;
        logged(&self.trio.members[OWNER], "majority-restored", repaired)?;
        self.carries(secs(2))?;
        connections.survived("the repair")?;
        let report = self.flow.stop();
        let gap = report.forth.longest_outage.max(report.back.longest_outage);
        let lost = report.forth.lost + report.back.lost;
        eprintln!(
            "{lost} of {} datagrams lost; the longest gap is {gap:?}",
            report.forth.sent + report.back.sent
        );
        ensure!(gap <= Pace::Usual.longest_gap(), "a gap of {gap:?}");
        self.trio.keeps(G, &self.sas)?;
        Ok(self.trio)
    }

    /// Splits these networks, and checks that the owner keeps the gateway for this reason.
    fn stays(self, networks: &[Network], split: Duration, why: &str) -> Result<()> {
        self.trio.split(OWNER, networks)?;
        self.trio
            .doctor_says(STANDBY, &[&format!("may be in holdover: {why}")])?;
        let mut trio = self.outlives(split)?;
        ensure!(trio.active(G)? == OWNER, "the gateway has moved");
        trio.finish().map(drop)
    }

    /// Lets the owner's host die, which must cost no more than a takeover.
    fn outlives_its_owner(mut self) -> Result<()> {
        self.trio.members[OWNER].kill9()?;
        self.trio.lab.ip(&host(OWNER), "link set up0 down")?;
        self.carries(secs(1))?;
        let gap = self.flow.stop().forth.longest_outage;
        eprintln!("the longest gap is {gap:?}");
        ensure!(gap <= Pace::Usual.longest_gap(), "a gap of {gap:?}");
        self.trio.keeps(G, &self.sas)?;
        self.trio.finish().map(drop)
    }

    fn terminate_says(&self, at: usize, text: &str) -> Result<()> {
        let said = self.trio.members[at]
            .terminate(C1)
            .map_err(|error| format!("{error:#}"));
        ensure!(
            said.as_ref().is_err_and(|said| said.contains(text)),
            "{said:?}"
        );
        Ok(())
    }

    fn stops(&self) -> Result<()> {
        until(secs(20), "no datagram arrives", || {
            let before = self.flow.arrived();
            Ok(self.flow.runs(1, secs(1)).is_err() && self.flow.arrived() == before)
        })
    }
}

#[drill(timed)]
fn a_majority_in_a_room_without_peers_leaves_the_gateway_to_its_owner() -> Result<()> {
    Site::start(|_| Ok(()))?.stays(&Network::ALL, secs(2), "no router or peer")
}

#[drill(everything, timed, long)]
fn two_rooms_lose_their_link_for_four_minutes() -> Result<()> {
    Site::start(|_| Ok(()))?.stays(&Network::ALL, secs(240), "no router or peer")
}

#[drill(timed)]
fn standbys_whose_inner_switch_has_no_uplink_do_not_silence_the_owner() -> Result<()> {
    let networks = [Network::Inner, Network::Members];
    Site::start(|_| Ok(()))?.stays(&networks, secs(2), "no host answers")
}

#[drill(timed)]
fn a_standby_without_an_outer_carrier_does_not_get_the_gateway() -> Result<()> {
    let site = Site::start(|trio| trio.make_arbiter(true))?;
    let failed = now();
    site.trio
        .lab
        .ip("inet", &format!("link set p{} down", 11 + STANDBY))?;
    logged(&site.trio.members[STANDBY], "uplink-failed", failed)?;
    site.stays(&[Network::Members], secs(2), "the outer link is down")
}

#[drill(timed)]
fn connections_through_a_former_owner_go_on_at_its_successor() -> Result<()> {
    Site::with_two_owners()?
        .outlives(secs(2))?
        .finish()
        .map(drop)
}

#[drill(everything, timed, long)]
fn a_successor_keeps_the_sas_that_a_former_owner_serves_for_four_minutes() -> Result<()> {
    Site::with_two_owners()?
        .outlives(secs(240))?
        .finish()
        .map(drop)
}

#[drill(timed)]
fn in_a_split_terminate_says_what_it_has_not_done_and_works_at_the_owner() -> Result<()> {
    let site = Site::with_two_owners()?;
    // The second call finds no SA.
    for _ in 0..2 {
        site.terminate_says(STANDBY, "m1 has not been heard")?;
    }
    site.carries(secs(1))?;
    site.terminate_says(OWNER, "it has cut off 1 of 1 SAs")?;
    site.stops()?;
    site.flow.stop().has_no_duplicate()?;
    site.trio.finish().map(drop)
}

#[drill(timed)]
fn a_successor_that_loses_its_last_peer_withdraws_and_the_former_owner_resumes() -> Result<()> {
    let mut site = Site::with_two_owners()?;
    let successor = site.successor()?;
    // The majority has a peer and now the hosts too, so it wins.
    site.trio
        .split(OWNER, &[Network::Outer, Network::Members])?;
    site.stops()?;
    let failed = now();
    site.trio.lab.ip("inet", "link set p3 down")?;
    logged(&site.trio.members[successor], "gateway-declined", failed)?;
    site.carries(secs(1))?;
    ensure!(site.trio.active(G)? == OWNER);
    site.flow = site.trio.traffic(V4, 1000 / RATE)?;
    site.outlives(secs(1))?.finish().map(drop)
}

#[drill(timed)]
fn an_inner_probe_that_dies_with_the_owner_does_not_delay_the_takeover() -> Result<()> {
    let site = Site::start(|trio| {
        trio.lab.ip("host", "addr add 10.10.2.254/24 dev eth0")?;
        trio.configure_all("member", "inner_probes = ['10.10.2.254']")
    })?;
    site.trio
        .lab
        .ip("host", "addr del 10.10.2.254/24 dev eth0")?;
    site.outlives_its_owner()
}

#[drill(timed)]
fn a_dead_router_does_not_delay_the_takeover_for_a_peer_on_the_link() -> Result<()> {
    let site = Site::start(|trio| {
        trio.lab.add_peer(3)?;
        for (n, member) in trio.members.iter().enumerate() {
            member.reconfigure("remote_addrs", "# remote_addrs")?;
            trio.lab
                .ip(&host(n), "route replace default via 192.0.2.3")?;
        }
        Ok(())
    })?;
    site.trio.lab.ip("inet", "link set p3 down")?;
    site.outlives_its_owner()
}

#[drill(timed)]
fn a_shared_address_with_a_second_path_outlives_the_switch_between_members() -> Result<()> {
    let mut ecmp = Ecmp::unstarted(
        Pace::Usual,
        MEMBERS,
        Gateways::Shared,
        Esp::InUdp,
        |_, _| Ok(()),
    )?;
    ecmp.trio.add_second_path()?;
    ecmp.start(&[])?;
    // The packets to the peer are relayed.
    ecmp.route_outer(&[OWNER])?;
    ecmp.route_inner("10.0.0.0/8", &[STANDBY])?;
    let trio = ecmp.trio;
    trio.peer.initiate(C1, C1)?;
    let sas = Spis::of(&trio.peer.sas()?);
    let flow = trio.traffic(V4, 1000 / RATE)?;
    flow.runs(100, secs(10))?;
    trio.lab.ip("gw", "link set raft down")?;
    flow.runs(300, secs(20))?;
    let report = flow.stop();
    let gap = report.forth.longest_outage.max(report.back.longest_outage);
    eprintln!("the longest gap is {gap:?}");
    ensure!(gap <= Pace::Usual.longest_gap(), "a gap of {gap:?}");
    Spis::of(&trio.peer.sas()?).are_still(&sas)?;
    trio.finish().map(drop)
}
