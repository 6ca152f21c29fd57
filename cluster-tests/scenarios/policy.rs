//! Changes of the policy.

use crate::harness::{
    Cluster, G, Member, Result, Setup, Traffic, millis, pass, refused, scenario, secs, until,
};
use anyhow::ensure;
use evergate_proto::admin::{ApplyConfigRequest, ListRevisionsRequest};
use std::{future::poll_fn, pin::pin};

/// The sites of a large change, which has about ten parts.
const SITES: u32 = 1500;

#[test]
fn the_rollback_of_an_unconfirmed_change_waits_for_a_majority() -> Result<()> {
    let setup = Setup {
        has_arbiter: true,
        ..Setup::default()
    };
    scenario(setup, |cluster| {
        let tunnel = cluster.start()?;
        let [m1, m2, arbiter] = cluster.hosts();
        let request = ApplyConfigRequest {
            toml: "[retransmit]\ntries = 5".to_owned(),
            confirm_within_seconds: 5,
            ..ApplyConfigRequest::default()
        };
        let applied = m1.call(async |api| api.apply_config(request).await)?;
        pass(secs(1));
        m1.power_off();
        arbiter.power_off();
        pass(secs(10));
        ensure!(m2.status()?.policy_version == applied.version);

        arbiter.start()?;
        until(secs(10), "the change is rolled back", || {
            let listed = m2.call(async |api| api.list_revisions(ListRevisionsRequest {}).await)?;
            let newest = &listed.revisions[0];
            ensure!(newest.author.contains("rollback"), "{newest:?}");
            Ok(())
        })?;
        cluster.keeps(&tunnel)
    })
}

#[test]
fn a_member_adopts_a_policy_that_comes_during_its_start() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let tunnel = cluster.start()?;
        let [_, _, late] = cluster.hosts();
        late.stop()?;
        late.miss_policy();
        cluster.start_again(late)?;
        cluster.move_to(G, late)?;
        cluster.rekey(late, &tunnel).map(drop)
    })
}

/// A member's file with more sites than one entry of the log takes.
fn with_many_sites(file: String) -> ApplyConfigRequest {
    let site = |n| {
        format!(
            "\n[connections.site{n}]\nremote.id = 'site{n}'\n\
             [secrets.site{n}]\nids = ['site{n}']\nsecret = 'the key of site {n} alone'"
        )
    };
    ApplyConfigRequest {
        toml: file + &String::from_iter((0..SITES).map(site)),
        ..ApplyConfigRequest::default()
    }
}

/// Applies a large document at a distant member, and kills a member after the first parts.
fn kill_during_a_large_change(victim: fn(&Cluster) -> Result<Member>) -> Result<()> {
    let setup = Setup {
        round_trip: millis(20),
        ..Setup::default()
    };
    scenario(setup, |cluster| {
        let tunnel = cluster.start()?;
        let [m1, m2, proposer] = cluster.hosts();
        let victim = victim(cluster)?;
        let owner = if victim == m1 { m2 } else { m1 };
        cluster.move_to(G, owner)?;
        let before = owner.status()?;
        let request = with_many_sites(proposer.configuration());

        // The first proposal is for the audit log, and the next ones are parts.
        let proposals = || {
            let latencies = proposer.status().ok()?.commits?.latencies;
            Some(latencies.iter().map(|bucket| bucket.count).sum::<u64>())
        };
        let middle = proposals().map(|count| count + 3);
        let traffic = Traffic::start()?;
        let first = proposer.call(async |api| {
            let mut call = pin!(api.apply_config(request.clone()));
            poll_fn(|context| {
                if victim.has_process() && proposals() >= middle {
                    victim.kill_with_fencer();
                }
                call.as_mut().poll(context)
            })
            .await
        });
        ensure!(!victim.has_process());
        if victim == proposer {
            ensure!(owner.status()?.connections == before.connections);
            let again = || owner.call(async |api| api.apply_config(request.clone()).await);
            refused(again(), "another large change")?;
            pass(secs(30));
            again()?;
        } else {
            first?;
        }
        cluster.start_again(victim)?;
        let after = victim.status()?;
        ensure!(after.policy_version == before.policy_version + 1);
        ensure!(after.connections == before.connections + SITES);
        traffic.lost_nothing()?;
        cluster.keeps(&tunnel)
    })
}

#[test]
fn a_large_change_outlasts_the_leader() -> Result<()> {
    kill_during_a_large_change(Cluster::leader)
}

#[test]
fn a_large_change_whose_proposer_dies_changes_nothing() -> Result<()> {
    kill_during_a_large_change(|cluster| Ok(cluster.hosts::<3>()[2]))
}
