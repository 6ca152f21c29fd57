//! A cluster grows and shrinks while a peer's tunnel is up.

use crate::harness::{
    Cluster, Cut, G, Member, Result, Setup, Traffic, heal, millis, now, pass, refused, scenario,
    secs,
};
use anyhow::{Context, ensure};
use evergate_proto::admin::{
    AddMemberRequest, ApplyConfigRequest, ApplyConfigResponse, ChangeKind, RemoveMemberRequest,
    RemoveMemberResponse,
};
use tonic::Status;

/// One founder, and hosts that may join it.
fn one_and(spares: usize) -> Setup {
    Setup {
        founders: 1,
        spares,
        ..Setup::default()
    }
}

fn invitation(new: Member) -> AddMemberRequest {
    AddMemberRequest {
        name: new.name(),
        address: new.address(),
        ..AddMemberRequest::default()
    }
}

/// Asks a member for a join token.
fn invite(at: Member, request: AddMemberRequest) -> Result<String, Status> {
    Ok(at.call(async |api| api.add_member(request).await)?.token)
}

fn join(new: Member, through: Member) -> Result<()> {
    new.give_token(&invite(through, invitation(new))?);
    new.start()
}

fn remove(at: Member, member: Member) -> Result<RemoveMemberResponse, Status> {
    let request = RemoveMemberRequest {
        name: member.name(),
        force: false,
    };
    at.call(async |api| api.remove_member(request).await)
}

fn apply(at: Member, toml: &str, dry_run: bool) -> Result<ApplyConfigResponse, Status> {
    let request = ApplyConfigRequest {
        toml: toml.to_owned(),
        dry_run,
        ..ApplyConfigRequest::default()
    };
    at.call(async |api| api.apply_config(request).await)
}

#[test]
fn one_member_grows_to_three_and_the_first_dies() -> Result<()> {
    scenario(one_and(2), |cluster| {
        let tunnel = cluster.start()?;
        let [m1, m2, m3] = cluster.hosts();
        let traffic = Traffic::start()?;
        join(m2, m1)?;
        m1.has_voters(&[m1, m2])?;
        join(m3, m2)?;
        m1.has_voters(&[m1, m2, m3])?;
        traffic.runs(50)?;
        traffic.lost_nothing()?;

        let traffic = Traffic::start()?;
        m1.kill_with_fencer();
        let successor = cluster.owner(G)?;
        traffic.runs(50)?;
        cluster.keeps(&tunnel)?;

        // Two of three are left: only the dead member may be removed.
        refused(remove(successor, m2), "only 1 answer")?;
        remove(successor, m1)?;
        m2.has_voters(&[m2, m3])?;
        // Its stored state still lists it as a member.
        m1.fails_to_start("was removed from the cluster")?;
        ensure!(cluster.owner(G)? == successor);
        Traffic::start()?.lost_nothing()
    })
}

#[test]
fn the_removal_of_the_leader_counts_the_gateway_that_it_had() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let tunnel = cluster.start()?;
        let leader = cluster.leader()?;
        cluster.move_to(G, leader)?;
        let [asked, _] = cluster.others(leader);
        ensure!(remove(asked, leader)?.moved == 1);
        cluster.keeps(&tunnel)
    })
}

#[test]
fn a_token_that_is_no_good_lets_nobody_in() -> Result<()> {
    scenario(one_and(2), |cluster| {
        cluster.start_founders()?;
        let [m1, m2, m3] = cluster.hosts();
        let of_m2 = invite(m1, invitation(m2))?;
        m3.give_token(&of_m2);
        m3.fails_to_start("there is no token for member m3")?;

        let brief = AddMemberRequest {
            valid_for: 1,
            ..invitation(m3)
        };
        m3.give_token(&invite(m1, brief)?);
        pass(millis(1500));
        m3.fails_to_start("the token for member m3 has expired")?;

        m3.give_token(&invite(m1, invitation(m3))?);
        ensure!(remove(m1, m3)?.withdrawn);
        m3.fails_to_start("there is no token for member m3")?;

        m2.give_token(&of_m2);
        m2.start()?;
        m1.has_voters(&[m1, m2])?;
        let elsewhere = AddMemberRequest {
            address: "10.77.0.19:4510".to_owned(),
            ..invitation(m2)
        };
        refused(invite(m2, elsewhere), "is a member already")?;
        ensure!(!remove(m2, m2)?.known_secrets.is_empty());
        m1.has_voters(&[m1])?;

        // Without its state the member needs a token again, and its own is spent.
        m2.stop()?;
        m2.wipe();
        m2.give_token(&of_m2);
        m2.fails_to_start("there is no token for member m2")?;
        m1.has_voters(&[m1])?;
        refused(remove(m1, m1), "is the only voter")
    })
}

#[test]
fn who_is_new_takes_the_policy_and_a_file_changes_only_what_it_speaks_of() -> Result<()> {
    scenario(one_and(1), |cluster| {
        let tunnel = cluster.start()?;
        let [m1, m2] = cluster.hosts();
        let traffic = Traffic::start()?;
        // The new member's file has no connections.
        let text = m2.configuration();
        let (own, policy) = text.split_once("[connections").context("no connections")?;
        m2.configure(own.to_owned());
        join(m2, m1)?;
        m1.has_voters(&[m1, m2])?;
        ensure!(m2.status()?.connections == 1);
        traffic.runs(50)?;

        // The file that the operator applies has no gateways.
        let changed = format!("[retransmit]\ntries = 5\n[connections{policy}");
        let applied = apply(m1, &changed, false)?;
        ensure!(applied.changed);

        // A gateway with a tunnel is not removed as a side effect.
        let other = "[gateways.other]\nouter = ['192.0.2.9/24']\n[connections]\n";
        let changes = apply(m1, other, true)?.changes;
        let mut added = changes.iter().filter(|c| c.kind() == ChangeKind::Added);
        ensure!(added.any(|change| change.name == "other"), "{changes:?}");
        refused(apply(m1, other, false), "gateway \"g1\" (1 IKE SAs)")?;
        ensure!(m1.status()?.policy_version == applied.version);
        traffic.runs(100)?;
        traffic.lost_nothing()?;
        cluster.rekey(cluster.peer, &tunnel).map(drop)
    })
}

/// A leader that does not know of its successor admits a member with a wiped disk, and the next
/// leader discards that entry. `before` and `after` get the wiped member around its admission.
fn rejoin_through_a_former_leader(
    cluster: &Cluster,
    before: impl Fn(Member) -> Result<()>,
    after: impl Fn(Member) -> Result<()>,
) -> Result<()> {
    cluster.start_founders()?;
    let former = cluster.leader()?;
    let [wiped, third] = cluster.others(former);
    cluster.cut(former, Cut::Both);
    pass(secs(3));
    wiped.kill_with_fencer();
    wiped.wipe();
    before(wiped)?;
    heal();
    cluster.cut(third, Cut::Both);
    let began = now();
    wiped.spawn();
    former.logs("member-rejoins", began)?;
    // Time for the entry to reach the wiped member, and for that member to ask again.
    pass(secs(15));
    after(wiped)?;
    heal();
    wiped.await_start()?;
    cluster.leader()?.has_voters(&cluster.members)
}

#[test]
fn a_member_whose_admission_is_discarded_asks_again() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        rejoin_through_a_former_leader(cluster, |_| Ok(()), |_| Ok(()))
    })
}

#[test]
fn a_member_whose_admission_is_discarded_asks_again_after_a_restart() -> Result<()> {
    let restart = |member: Member| {
        member.kill_with_fencer();
        pass(secs(1));
        member.spawn();
        Ok(())
    };
    scenario(Setup::default(), |cluster| {
        rejoin_through_a_former_leader(cluster, |_| Ok(()), restart)
    })
}

#[test]
fn a_member_with_the_key_join_waits_for_the_commit_of_its_admission() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let use_join = |member: Member| {
            let text = member.configuration();
            let listed = text.lines().find(|line| line.starts_with("members = "));
            let others = cluster.others::<2>(member).map(|other| other.address());
            member.reconfigure(listed.context(text.clone())?, &format!("join = {others:?}"))
        };
        rejoin_through_a_former_leader(cluster, use_join, |_| Ok(()))
    })
}
