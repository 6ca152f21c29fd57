//! Gateways that share one address.

use crate::harness::{Member, Result, Setup, Traffic, scenario, secs, until};
use anyhow::{Context, ensure};
use evergate_proto::admin::IkePhase;

/// Waits until the peer's IKE SA is at this member.
fn reaches(member: Member) -> Result<()> {
    until(secs(10), "the SA is where its packets arrive", || {
        let mut sas = member.sas()?.into_iter();
        let sa = sas.find(|sa| sa.phase() == IkePhase::Established);
        let owner = sa.context("no IKE SA is established")?.member;
        ensure!(owner == member.name(), "it is at {owner}");
        Ok(())
    })
}

/// The peer uses each new Child SA a second late, so its detour has lasted for two seconds only
/// when the next rekey has begun. The SA cannot move during a rekey.
#[test]
fn an_sa_follows_its_packets_although_it_is_rekeyed_every_three_seconds() -> Result<()> {
    let setup = Setup {
        gateways: 3,
        is_shared: true,
        ..Setup::default()
    };
    scenario(setup, |cluster| {
        for member in &cluster.members {
            member.reconfigure("rekey_time = '3600000ms'", "rekey_time = '2800ms'")?;
        }
        cluster.start_founders()?;
        for &member in &cluster.members {
            until(secs(30), "each member has one gateway", || {
                let gateways = member.status()?.gateways;
                ensure!(gateways.iter().filter(|g| g.active).count() == 1);
                Ok(())
            })?;
        }
        let [m1, m2, _] = cluster.hosts();
        m1.attract_packets();
        cluster.peer.start()?;
        reaches(m1)?;
        let traffic = Traffic::start()?;
        // The first Child SA is older than the detour, so the routers change just before a rekey.
        traffic.runs(600)?;
        m2.attract_packets();
        reaches(m2)?;
        traffic.lost_nothing()
    })
}
