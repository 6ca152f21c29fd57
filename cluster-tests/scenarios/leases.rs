//! Leases of different lengths, and owners without a majority.

use crate::harness::{Cut, G, Result, Setup, Traffic, heal, now, scenario, secs, until};
use anyhow::ensure;

#[test]
fn a_lease_is_changed_member_by_member() -> Result<()> {
    const USUAL: &str = "[cluster]\nlease = '2100ms'\n";
    const LONG: &str = "[cluster]\nlease = '9s'\n";
    scenario(Setup::default(), |cluster| {
        let [m1, m2, m3] = cluster.hosts();
        for (member, lease) in [(m1, LONG), (m2, USUAL), (m3, USUAL)] {
            member.reconfigure("[cluster]\n", lease)?;
        }
        let tunnel = cluster.start()?;
        let traffic = Traffic::start()?;
        m2.doctor_says(&["m1 9000 ms, m2 2100 ms, m3 2100 ms"])?;

        // Cut off from the others, m1 uses its addresses for longer than their own leases last.
        if cluster.leader()? == m1 {
            m1.stop()?;
            cluster.start_again(m1)?;
        }
        cluster.move_to(G, m1)?;
        let leader = cluster.leader()?;
        ensure!(leader != m1);
        let cut = now();
        cluster.cut(m1, Cut::Both);
        m1.logs("event=\"lease-expired\"", cut)?;
        let assigned = leader.logs("event=\"assigning\"", cut)?;
        // Its last renewal may be a little older than the cut.
        ensure!(assigned > cut + secs(6), "the leader went by its own lease");
        ensure!(cluster.owner(G)? != m1);
        heal();
        cluster.has_caught_up(m1)?;

        for member in [m2, m3] {
            member.stop()?;
            member.reconfigure(USUAL, LONG)?;
            cluster.start_again(member)?;
            traffic.runs(20)?;
        }
        cluster.keeps(&tunnel)
    })
}

/// The owner of a routed gateway cannot see a successor, but knows that its own vote is needed.
#[test]
fn a_routed_gateway_of_two_members_survives_a_cut_and_the_death_of_the_standby() -> Result<()> {
    const HOLDOVER: &str = "gateway g1 is in holdover";
    let setup = Setup {
        founders: 2,
        is_routed: true,
        ..Setup::default()
    };
    scenario(setup, |cluster| {
        let tunnel = cluster.start()?;
        let owner = cluster.owner(G)?;
        let [standby] = cluster.others(owner);
        let traffic = Traffic::start()?;
        cluster.cut(owner, Cut::Both);
        owner.doctor_says(&[HOLDOVER])?;
        traffic.runs(800)?;
        heal();
        until(secs(30), "the holdover ends", || {
            ensure!(!owner.doctor()?.contains(HOLDOVER));
            Ok(())
        })?;
        let tunnel = cluster.rekey(cluster.peer, &tunnel)?;

        standby.kill_with_fencer();
        owner.doctor_says(&[HOLDOVER])?;
        standby.start()?;
        cluster.rekey(cluster.peer, &tunnel)?;
        traffic.lost_nothing()?;
        ensure!(cluster.owner(G)? == owner, "the gateway has moved");
        Ok(())
    })
}

#[test]
fn a_member_without_a_majority_ends_soon() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        cluster.start()?;
        Traffic::start()?;
        let last = cluster.owner(G)?;
        for other in cluster.others::<2>(last) {
            other.kill_with_fencer();
        }
        // It is stopped at once, while it has traffic counters to commit.
        let asked = now();
        last.stop()?;
        // It waits for the others until its lease expires.
        let took = now() - asked;
        ensure!(took < secs(2), "it took {took:?}");
        last.logs("event=\"handover-failed\"", asked)?;
        last.logs("not committed before shutdown", asked)?;
        cluster.start_founders()?;
        cluster.tunnel().map(drop)
    })
}
