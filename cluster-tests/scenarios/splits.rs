//! The members lose each other and some of their links. The seeds with a split have the plain
//! cases; these have an operator, a second fault, or a peer that does something.

use crate::harness::{
    Cluster, Cut, G, Member, Result, Setup, TAKEOVER, Traffic, heal, now, pass, refused, scenario,
    secs, until,
};
use anyhow::{Context, ensure};
use evergate_proto::admin::{
    ListUsersRequest, TerminateRequest, TerminateResponse, UpdateUserRequest,
    terminate_request::Target,
};
use evergate_simulation::directed::{self, Port, Side};
use std::time::Duration;
use tonic::Status;

/// More than a liveness check takes to begin and to use up its retransmissions.
const GIVING_UP: Duration = secs(60);

/// Moves the other members' ports, and cuts the owner off from those members.
fn split(cluster: &Cluster, owner: Member, outer: Port, inner: Port) {
    for other in cluster.others::<2>(owner) {
        other.connect(Side::Outer, outer);
        other.connect(Side::Inner, inner);
    }
    cluster.cut(owner, Cut::Both);
}

fn successor(cluster: &Cluster, former: Member) -> Result<Member> {
    until(secs(10), "another member serves", || {
        let mut others = cluster.others::<2>(former).into_iter();
        others
            .find(|other| other.serves(G).unwrap_or(false))
            .context("none does")
    })
}

fn terminate(at: Member) -> Result<TerminateResponse, Status> {
    let target = Some(Target::Connection("c1".to_owned()));
    at.call(async |api| api.terminate(TerminateRequest { target }).await)
}

fn disable_a_user(at: Member) -> Result<(), Status> {
    set_disabled(at, true)
}

fn set_disabled(at: Member, disabled: bool) -> Result<(), Status> {
    let request = UpdateUserRequest {
        name: "carol".to_owned(),
        disabled: Some(disabled),
        ..UpdateUserRequest::default()
    };
    at.call(async |api| api.update_user(request).await)
        .map(drop)
}

fn carries_nothing() -> Result<()> {
    let traffic = directed::Traffic::measure();
    pass(secs(1));
    ensure!(traffic.arrived() == 0, "packets arrive");
    Ok(())
}

#[test]
fn a_withdrawal_names_the_member_that_may_still_forward() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        cluster.start()?;
        let owner = cluster.owner(G)?;
        let [other, _] = cluster.others(owner);
        split(cluster, owner, Port::Isolated, Port::Isolated);
        let unreached = format!("{} cannot be reached, and may still forward", owner.name());
        // No member has missed the owner yet.
        refused(disable_a_user(other), &unreached)?;
        other.doctor_says(&["leaves gateway g1 to a member that may be in holdover: no router"])?;

        split(cluster, owner, Port::OtherRoom, Port::OtherRoom);
        successor(cluster, owner)?;
        let unheard = format!("{} has not been heard since it lost gateway", owner.name());
        other.doctor_says(&[&unheard])?;
        refused(disable_a_user(other), &unheard)?;
        refused(terminate(other), &unheard)?;
        Traffic::start()?.lost_nothing()?;

        heal();
        until(secs(10), "the former owner has stopped", || {
            Ok(disable_a_user(other)?)
        })?;
        ensure!(!owner.serves(G)?);
        Ok(())
    })
}

#[test]
fn a_withdrawal_is_not_confirmed_by_an_owner_that_answers_but_lacks_the_entry() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        cluster.start()?;
        let leader = cluster.leader()?;
        let [owner, third] = cluster.others(leader);
        cluster.move_to(G, owner)?;
        for standby in [leader, third] {
            standby.connect(Side::Inner, Port::Isolated);
        }
        leader.cut_towards(*owner);
        let behind = format!("{} is behind the log", owner.name());
        refused(disable_a_user(third), &behind)?;
        heal();
        until(secs(10), "the owner has caught up", || {
            Ok(disable_a_user(third)?)
        })
    })
}

#[test]
fn a_repair_does_not_bring_back_a_grant_that_was_tried_without_a_majority() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        cluster.start()?;
        let owner = cluster.owner(G)?;
        let [alone, _] = cluster.others(owner);
        disable_a_user(alone)?;
        cluster.cut(alone, Cut::Both);
        refused(set_disabled(alone, false), "nothing was done")?;
        heal();
        cluster.has_caught_up(alone)?;
        pass(secs(5));
        let users = owner.list(async |api| api.list_users(ListUsersRequest::default()).await)?;
        ensure!(
            users
                .iter()
                .any(|user| user.name == "carol" && user.disabled)
        );
        Ok(())
    })
}

#[test]
fn a_peer_that_is_cut_off_in_holdover_does_not_return_with_the_successor() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let tunnel = cluster.start()?;
        let owner = cluster.owner(G)?;
        split(cluster, owner, Port::OtherRoom, Port::OtherRoom);
        let successor = successor(cluster, owner)?;
        refused(terminate(owner), "it has cut off 1 of 1 SAs")?;
        pass(secs(1));
        carries_nothing()?;
        heal();
        until(secs(10), "the successor has ended the SA", || {
            let sas = successor.sas()?;
            ensure!(
                sas.iter()
                    .all(|sa| !tunnel.ike.contains(&(sa.id, sa.remote_spi)))
            );
            Ok(())
        })
    })
}

#[test]
fn a_successor_that_is_cut_off_withdraws_and_the_former_owner_resumes() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let tunnel = cluster.start()?;
        let owner = cluster.owner(G)?;
        // Hosts answer on the other members' switch, so the majority wins at first.
        split(cluster, owner, Port::Connected, Port::OtherRoom);
        let successor = successor(cluster, owner)?;
        carries_nothing()?;
        let failed = now();
        split(cluster, owner, Port::Connected, Port::Isolated);
        successor.logs("no host answers on the inner link", failed)?;
        Traffic::start()?;
        ensure!(cluster.owner(G)? == owner);
        let traffic = Traffic::start()?;
        heal();
        pass(secs(5));
        traffic.paused_less_than(TAKEOVER)?;
        Traffic::start()?.lost_nothing()?;
        cluster.keeps(&tunnel)
    })
}

#[test]
fn a_split_after_the_death_of_a_host_is_judged_by_a_new_survey() -> Result<()> {
    let setup = Setup {
        founders: 5,
        ..Setup::default()
    };
    scenario(setup, |cluster| {
        let tunnel = cluster.start()?;
        // This member could be in holdover, so the surveys go on, in slow rounds.
        cluster.owner(G)?.power_off();
        let owner = until(secs(10), "another member serves", || cluster.owner(G))?;
        pass(secs(5));
        let traffic = Traffic::start()?;
        for other in cluster.others::<4>(owner) {
            other.connect(Side::Inner, Port::Isolated);
        }
        cluster.cut(owner, Cut::Both);
        pass(secs(10));
        heal();
        pass(secs(5));
        traffic.lost_nothing()?;
        cluster.keeps(&tunnel)
    })
}

#[test]
fn inner_hosts_that_die_with_the_owner_delay_no_takeover() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        cluster.start()?;
        let owner = cluster.owner(G)?;
        let died = now();
        split(cluster, owner, Port::Connected, Port::Isolated);
        owner.power_off();
        let taken = successor(cluster, owner)?.logs("gateway-taken", died)?;
        ensure!(taken < died + TAKEOVER);
        Ok(())
    })
}

#[test]
fn a_member_without_an_uplink_gives_no_peer_up() -> Result<()> {
    let setup = Setup {
        founders: 1,
        ..Setup::default()
    };
    scenario(setup, |cluster| {
        cluster.peer.reconfigure("tries = 8", "tries = 16")?;
        let tunnel = cluster.start()?;
        let [member] = cluster.hosts();
        member.connect(Side::Outer, Port::Down);
        pass(GIVING_UP);
        heal();
        Traffic::start()?.lost_nothing()?;
        cluster.keeps(&tunnel)?;
        // With its uplink back, it does.
        let died = now();
        cluster.peer.power_off();
        pass(GIVING_UP);
        member.logs("peer-silent", died).map(drop)
    })
}

#[test]
fn a_successor_calls_a_silent_peer_beside_the_sa_that_it_must_keep() -> Result<()> {
    let setup = Setup {
        calls_peer: true,
        ..Setup::default()
    };
    scenario(setup, |cluster| {
        cluster.start()?;
        let owner = cluster.owner(G)?;
        cluster.peer.power_off();
        cluster.peer.wipe();
        owner.power_off();
        let successor = successor(cluster, owner)?;
        cluster.peer.start()?;
        pass(GIVING_UP);
        Traffic::start()?.lost_nothing()?;
        ensure!(successor.sas()?.len() == 2, "the first SA is gone");
        // A new process shows that the former owner serves nobody.
        cluster.start_again(owner)?;
        cluster.tunnel().map(drop)
    })
}
