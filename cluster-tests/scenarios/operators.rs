//! Commands of operators that meet a dead member, or an attempt that is under way.

use crate::harness::{G, Member, Result, Setup, refused, scenario, secs, until};
use anyhow::ensure;
use evergate_proto::admin::{InitiateRequest, InitiateResponse};
use tonic::Status;

fn initiate(at: Member, child: &str) -> Result<InitiateResponse, Status> {
    let request = InitiateRequest {
        connection: "c1".to_owned(),
        child: Some(child.to_owned()),
    };
    at.call(async |api| api.initiate(request).await)
}

#[test]
fn an_operator_is_told_who_does_not_answer() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let tunnel = cluster.start()?;
        let owner = cluster.owner(G)?;
        let [asked, other] = cluster.others(owner);
        let is_counted = || anyhow::Ok(asked.sas()?[0].children[0].stats.is_some());
        ensure!(is_counted()?);
        // With two of three members down, no takeover happens.
        other.kill_with_fencer();
        owner.kill_with_fencer();
        let why = format!(
            "gateway \"{G}\" is served by {}, which does not answer",
            owner.name()
        );
        refused(initiate(asked, "net"), &why)?;
        // Unknown counters are not shown as zero.
        ensure!(!is_counted()?);

        owner.spawn();
        other.start()?;
        owner.await_start()?;
        cluster.rekey(asked, &tunnel).map(drop)
    })
}

#[test]
fn initiate_joins_the_attempt_and_hurries_it() -> Result<()> {
    let setup = Setup {
        founders: 1,
        calls_peer: true,
        ..Setup::default()
    };
    let second_child = |local: &str, remote: &str| {
        format!(
            "[connections.c1.children.more]\nlocal_ts = ['{local}']\nremote_ts = ['{remote}']\n"
        )
    };
    scenario(setup, |cluster| {
        let [member] = cluster.hosts();
        let peer = cluster.peer;
        let ours = second_child("10.10.3.0/24", "10.30.0.0/24") + "start_action = 'start'\n";
        member.configure(member.configuration() + &ours);
        peer.configure(peer.configuration() + &second_child("10.30.0.0/24", "10.10.3.0/24"));
        // Left alone, the member would not ask again while the scenario lasts.
        member.reconfigure("timeout = '400ms'", "timeout = '10m'")?;
        member.reconfigure("tries = 8", "tries = 2")?;
        cluster.start_founders()?;
        until(secs(30), "the member tries", || {
            ensure!(member.sas()?.len() == 1);
            Ok(())
        })?;

        peer.start()?;
        initiate(member, "more")?;
        until(secs(30), "both children are up", || {
            ensure!(cluster.tunnel()?.children.len() == 2);
            Ok(())
        })?;
        let log = member.log();
        ensure!(log.matches("initiating an IKE SA").count() == 1, "{log}");
        Ok(())
    })
}
