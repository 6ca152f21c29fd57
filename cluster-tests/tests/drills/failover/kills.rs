//! Repeatedly kills the active member under traffic from a hundred peers while others are
//! connecting. This checks the invariants that hold on any machine; `cargo xtask measure kills`
//! measures the same with a thousand peers.

use anyhow::ensure;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::cluster::{MEMBERS, Pace};
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::invariant::Invariant;
use serde_json::Value;

const SAS: u64 = 100;

/// Judges a report of the peers.
fn keeps_invariants(seen: &Value) -> Result<()> {
    let is_unique = seen["numbers_twice"] == 0 && seen["ike_ivs_twice"] == 0;
    Invariant::Ivs.kept(is_unique, seen)?;
    Invariant::Sas.kept(seen["deleted"] == 0, seen)
}

#[drill]
fn no_sa_is_lost_and_no_iv_comes_twice_in_three_kills_with_traffic_on_a_hundred_sas() -> Result<()>
{
    let mut crowd = Crowd::start(Pace::Patient, |_| {})?;
    let arguments = ["--close", "10", "--half-open", "6"];
    let mut bench = crowd.traffic(usize::try_from(SAS)?, &arguments)?;
    for leader in [false, true, false] {
        let dead = crowd.place(leader)?;
        let pid = crowd.pid(dead)?;
        let seen = bench.ask(&format!("kill {pid}"))?;
        crowd.members[dead].kill9()?;
        keeps_invariants(&seen)?;
        ensure!(seen["sas"] == SAS, "{seen}");
        ensure!(seen["missing"] == 0 && seen["ivs_unchecked"] == 0, "{seen}");
        Invariant::Delivery.kept(seen["forged"] == 0, &seen)?;
        let half_open = &seen["half_open"];
        let of = |key: &str| half_open[key].as_u64().unwrap_or(0);
        ensure!(
            of("at_kill") == of("completed") + of("failed"),
            "nobody decided: {seen}"
        );
        crowd.start_again(dead)?;
    }
    keeps_invariants(&bench.ask("quit")?)?;
    for n in 0..MEMBERS {
        let (ike, children) = crowd.sas(n)?;
        ensure!(
            ike >= SAS && children >= SAS,
            "m{} knows {ike} IKE SAs and {children} Child SAs",
            n + 1
        );
    }
    crowd.lab.passed();
    Ok(())
}
