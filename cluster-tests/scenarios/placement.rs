//! The placement of several gateways.

use crate::harness::{
    Cluster, G, Member, Result, Setup, Traffic, pass, refused, scenario, secs, until,
};
use anyhow::ensure;
use evergate_proto::admin::{
    DeleteResourceRequest, DrainMemberRequest, ListGatewaysRequest, MoveGatewayRequest,
};
use evergate_simulation::directed::{Port, Side};

fn six_gateways() -> Setup {
    Setup {
        gateways: 6,
        ..Setup::default()
    }
}

/// Waits until the first of these members sees that each of them has this many gateways.
fn has_spread(wanted: &[(Member, usize)]) -> Result<()> {
    let (asked, _) = wanted[0];
    until(secs(30), "the gateways are spread as wanted", || {
        let listed = asked.call(async |api| api.list_gateways(ListGatewaysRequest {}).await)?;
        let owners: Vec<String> = listed.gateways.into_iter().map(|g| g.member).collect();
        let count = |member: Member| owners.iter().filter(|o| **o == member.name()).count();
        ensure!(wanted.iter().all(|(m, n)| count(*m) == *n), "{owners:?}");
        Ok(())
    })
}

fn drain(at: Member, member: Member, undo: bool) -> Result<()> {
    let request = DrainMemberRequest {
        member: member.name(),
        undo,
        until_restart: false,
    };
    at.call(async |api| api.drain_member(request).await)?;
    Ok(())
}

#[test]
fn gateways_are_spread_by_the_weights_that_members_are_configured_with() -> Result<()> {
    scenario(six_gateways(), |cluster| {
        let tunnel = cluster.start()?;
        let [m1, m2, m3] = cluster.hosts();
        has_spread(&[(m1, 2), (m2, 2), (m3, 2)])?;
        let traffic = Traffic::start()?;
        for (member, zone, weight) in [(m1, "rack0", 100), (m2, "rack0", 200), (m3, "rack1", 300)] {
            // Each member has the tunnel to hand over when it stops.
            cluster.move_to(G, member)?;
            member.stop()?;
            let place = format!("[member]\nzone = '{zone}'\nweight = {weight}\n");
            member.reconfigure("[member]\n", &place)?;
            cluster.start_again(member)?;
        }
        has_spread(&[(m1, 1), (m2, 2), (m3, 3)])?;
        traffic.runs(50)?;
        traffic.lost_nothing()?;
        cluster.keeps(&tunnel)?;
        let third = m1.view_of(m3)?;
        ensure!(third.zone == "rack1" && third.weight == 300, "{third:?}");
        Ok(())
    })
}

#[test]
fn gateways_spread_over_all_members_that_live() -> Result<()> {
    scenario(six_gateways(), |cluster| {
        let tunnel = cluster.start()?;
        let all = cluster.hosts::<3>().map(|member| (member, 2));
        has_spread(&all)?;
        let traffic = Traffic::start()?;
        let owner = cluster.owner(G)?;
        let [asked, third] = cluster.others(owner);
        owner.kill_with_fencer();
        has_spread(&[(asked, 3), (third, 3)])?;
        traffic.runs(50)?;
        owner.start()?;
        has_spread(&all)?;
        traffic.runs(50)?;
        drain(asked, owner, false)?;
        has_spread(&[(asked, 3), (third, 3)])?;
        drain(asked, owner, true)?;
        has_spread(&all)?;
        traffic.runs(50)?;
        cluster.keeps(&tunnel)
    })
}

#[test]
fn a_deleted_gateway_holds_up_no_drain_and_a_drained_member_gets_none() -> Result<()> {
    scenario(six_gateways(), |cluster| {
        cluster.start()?;
        let [m1, m2, m3] = cluster.hosts();
        has_spread(&[(m1, 2), (m2, 2), (m3, 2)])?;
        let owner = cluster.owner("g6")?;
        let request = DeleteResourceRequest {
            kind: "gateways".into(),
            name: "g6".into(),
            options: None,
        };
        owner.call(async |api| api.delete_resource(request).await)?;
        drain(owner, owner, false)?;
        ensure!(owner.view_of(owner)?.gateways == 0);

        let request = MoveGatewayRequest {
            gateway: G.into(),
            member: owner.name(),
        };
        refused(
            owner.call(async |api| api.move_gateway(request).await),
            "is drained",
        )
    })
}

/// The example of `docs/internals/simulation.md`.
#[test]
fn a_drained_member_loses_no_packet() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let tunnel = cluster.start()?;
        let owner = cluster.owner(G)?;
        let [asked, _] = cluster.others(owner);
        let traffic = Traffic::start()?;
        let request = DrainMemberRequest {
            member: owner.name(),
            ..DrainMemberRequest::default()
        };
        asked.call(async |api| api.drain_member(request).await)?;
        asked.doctor_says(&["the member is drained"])?;
        traffic.lost_nothing()?;
        cluster.keeps(&tunnel)
    })
}

/// Takes all outer links down, and brings only that of the first gateway's owner back. The owner's
/// fault is then as recent as that of the others.
fn repair_only_the_owner(cluster: &Cluster) -> Result<Member> {
    cluster.start()?;
    let owner = cluster.owner(G)?;
    for member in cluster.hosts::<3>() {
        member.connect(Side::Outer, Port::Down);
    }
    pass(secs(3));
    owner.connect(Side::Outer, Port::Connected);
    pass(secs(1));
    Ok(owner)
}

#[test]
fn a_drained_owner_whose_link_is_back_keeps_its_gateway_from_those_without() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let owner = repair_only_the_owner(cluster)?;
        let traffic = Traffic::start()?;
        let outcome = format!("{:?}", drain(owner, owner, false));
        ensure!(outcome.contains("still has gateways"), "{outcome}");
        traffic.lost_nothing()
    })
}

#[test]
fn a_move_from_an_owner_whose_link_is_back_to_a_member_without_is_refused() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let owner = repair_only_the_owner(cluster)?;
        let [other, _] = cluster.others(owner);
        let request = MoveGatewayRequest {
            gateway: G.to_owned(),
            member: other.name(),
        };
        let moved = owner.call(async |api| api.move_gateway(request).await);
        refused(moved, "has a link or route that does not work")
    })
}
