//! A member is cut off from the other members in one direction, but not from the peer, and then
//! returns.

use crate::harness::{
    Cluster, Cut, G, Member, Result, Setup, TAKEOVER, Traffic, heal, now, pass, scenario, secs,
    until,
};
use anyhow::{bail, ensure};

/// Waits until something holds for one of the members beside this one.
fn another(
    cluster: &Cluster,
    beside: Member,
    what: &str,
    holds: impl Fn(Member) -> Result<bool>,
) -> Result<()> {
    until(secs(10), what, || {
        for other in cluster.others::<2>(beside) {
            if holds(other)? {
                return Ok(());
            }
        }
        bail!("none does")
    })
}

/// Moves the gateway away from the leader, and returns its owner.
fn place_on_follower(cluster: &Cluster) -> Result<Member> {
    let [follower, _] = cluster.others(cluster.leader()?);
    cluster.move_to(G, follower)?;
    ensure!(cluster.leader()? != follower);
    Ok(follower)
}

fn place_on_leader(cluster: &Cluster) -> Result<Member> {
    let leader = cluster.leader()?;
    cluster.move_to(G, leader)?;
    ensure!(cluster.leader()? == leader);
    Ok(leader)
}

/// Another member takes over from an owner that is cut off. The former owner does not interfere,
/// and its return costs nothing.
fn loses_its_gateway(place: fn(&Cluster) -> Result<Member>, cut: Cut) -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let tunnel = cluster.start()?;
        let former = place(cluster)?;
        let traffic = Traffic::start()?;
        cluster.cut(former, cut);
        another(cluster, former, "another member serves", |m| m.serves(G))?;
        traffic.runs(300)?;
        traffic.paused_less_than(TAKEOVER)?;

        let taken = now();
        let traffic = Traffic::start()?;
        traffic.runs(300)?;
        heal();
        pass(secs(2));
        traffic.runs(300)?;
        traffic.lost_nothing()?;
        ensure!(former.last_sent() < taken, "the former owner has sent");
        ensure!(cluster.owner(G)? != former);
        cluster.keeps(&tunnel)
    })
}

#[test]
fn a_member_that_is_not_heard_loses_its_gateway() -> Result<()> {
    loses_its_gateway(place_on_follower, Cut::Unheard)
}

#[test]
fn a_member_that_hears_nothing_loses_its_gateway() -> Result<()> {
    loses_its_gateway(place_on_follower, Cut::Deaf)
}

#[test]
fn a_leader_that_is_not_heard_loses_its_gateway() -> Result<()> {
    loses_its_gateway(place_on_leader, Cut::Unheard)
}

/// A leader that is cut off is replaced, and the gateway stays with its owner.
fn another_leads(cut: Cut, judge: fn(Traffic) -> Result<()>) -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let tunnel = cluster.start()?;
        let owner = place_on_follower(cluster)?;
        let former = cluster.leader()?;
        let traffic = Traffic::start()?;
        cluster.cut(former, cut);
        let leads = |member: Member| Ok(member.status()?.leads);
        another(cluster, former, "another member leads", leads)?;
        traffic.runs(300)?;
        heal();
        pass(secs(2));
        judge(traffic)?;
        ensure!(cluster.owner(G)? == owner, "the gateway has moved");
        cluster.keeps(&tunnel)
    })
}

#[test]
fn a_leader_that_is_not_heard_is_replaced_and_nobody_notices() -> Result<()> {
    another_leads(Cut::Unheard, Traffic::lost_nothing)
}

#[test]
fn a_leader_that_hears_nothing_is_replaced() -> Result<()> {
    // The leader must notice first, so leases may lapse briefly.
    another_leads(Cut::Deaf, |traffic| traffic.paused_less_than(TAKEOVER / 2))
}
