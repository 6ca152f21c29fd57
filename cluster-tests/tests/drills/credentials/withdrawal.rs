//! Invariant 11: an SA ends whatever its peer does. The peers are those of
//! `cluster-tests/devices/resist.py`.

use anyhow::ensure;
use evergate_cluster_tests::cluster::Pace;
use evergate_cluster_tests::resisting::{
    ALL_TRICKS, LATE_TRICKS, Login, Order, Report, Resister, Withdrawal, WithdrawalScenario,
};
use evergate_cluster_tests::{Result, millis, patience, secs, until};
use nix::sys::signal::Signal;

/// All tricks but resumption, which would start the lifetimes of keys anew.
const NO_TICKET: &str = "sync child ike move";

/// Seconds within which an SA must be gone. It leaves room for a busy machine, and is still far
/// from the minutes for which a Delete is retransmitted.
fn bound() -> f64 {
    6.0 * f64::from(patience())
}

fn start(pace: Pace, keyed: &[(&str, &str)]) -> Result<WithdrawalScenario> {
    WithdrawalScenario::start(pace, millis(50), keyed)
}

fn started(
    scenario: &mut WithdrawalScenario,
    all: &[(Login, &str, &'static str)],
) -> Result<Vec<Resister>> {
    let start =
        |(login, name, tricks): &(Login, &str, &'static str)| scenario.peer(*login, name, tricks);
    all.iter().map(start).collect()
}

fn peers(
    scenario: &mut WithdrawalScenario,
    all: &[(Login, &str, &'static str)],
) -> Result<Vec<Resister>> {
    let mut peers = started(scenario, all)?;
    peers.iter_mut().try_for_each(Resister::is_at_work)?;
    Ok(peers)
}

fn withdraw(
    scenario: &WithdrawalScenario,
    at: usize,
    peers: &mut [Resister],
    ways: &[Withdrawal],
) -> Result<Vec<Order>> {
    let all = peers.iter_mut().zip(ways);
    all.map(|(peer, how)| scenario.withdraw(at, peer, *how))
        .collect()
}

/// Fails with all peers that were answered after their limit.
fn are_gone<'a>(
    scenario: &mut WithdrawalScenario,
    all: impl IntoIterator<Item = (&'a mut Resister, f64)>,
    last: fn(&Report) -> f64,
) -> Result<()> {
    let mut stay = Vec::new();
    for (peer, limit) in all {
        if scenario.last_answer(peer, last, limit)?.is_none() {
            let report = peer.report()?;
            stay.push(format!("{} after {limit}: {report:?}", peer.name));
        }
    }
    ensure!(stay.is_empty(), "still answered:\n{}", stay.join("\n"));
    Ok(())
}

/// Tries to terminate the bystander at member `n`, which must say `why` that fails.
fn terminate_fails(scenario: &WithdrawalScenario, n: usize, why: &str) -> Result<()> {
    let mut order = scenario.order(n, "bystander", &["terminate", "--connection", "keys"])?;
    let (has_succeeded, said) = order.outcome()?;
    ensure!(!has_succeeded && said.contains(why), "{said}");
    Ok(())
}

#[drill]
fn a_peer_that_resists_is_gone_after_terminate_disable_and_revocation() -> Result<()> {
    // With these leases, nobody takes over before `ctl terminate` has given up on the owner.
    let mut scenario = start(Pace::Emulated, &[("thieves", "")])?;
    let owner = scenario.crowd.place(false)?;
    let other = scenario.crowd.leader()?;
    let mut peers = peers(
        &mut scenario,
        &[
            (Login::Key, "late.keys", LATE_TRICKS),
            (Login::Key, "named.keys", ALL_TRICKS),
            (Login::Password, "carol", ALL_TRICKS),
            (Login::Password, "dave", ALL_TRICKS),
            (Login::Certificate, "erin", ALL_TRICKS),
            (Login::Key, "any.thieves", NO_TICKET),
        ],
    )?;
    let ways = [
        Withdrawal::TerminateIke,
        Withdrawal::Terminate("--identity"),
        Withdrawal::Terminate("--user"),
        Withdrawal::Disable,
        Withdrawal::Revoke,
    ];
    let mut orders = withdraw(&scenario, other, &mut peers, &ways)?;
    orders.push(scenario.order(other, "thieves", &["terminate", "--connection", "thieves"])?);
    let limits = orders.iter().map(|order| order.at + bound());
    are_gone(&mut scenario, peers.iter_mut().zip(limits), |r| r.answered)?;
    for order in &mut orders {
        let (has_succeeded, said) = order.outcome()?;
        ensure!(has_succeeded && !said.contains("0 terminated"), "{said}");
    }

    scenario.crowd.members[owner]
        .process()?
        .signal(Signal::SIGSTOP)?;
    terminate_fails(&scenario, other, "cannot be reached")?;
    scenario.crowd.members[owner].kill9()?;
    scenario.crowd.lab.passed();
    Ok(())
}

#[drill]
fn a_peer_that_resists_is_gone_at_the_end_of_each_lifetime() -> Result<()> {
    let life = 4 + 2 * patience();
    let soft = life - 1;
    let child = format!(
        "children.office.rekey_time = '{soft}s'\nchildren.office.life_time = '{life}s'\n\
         children.office.rand_time = '0s'"
    );
    let [rekey, reauth] = ["rekey_time", "reauth_time"]
        .map(|key| format!("{key} = '{soft}s'\nover_time = '1s'\nrand_time = '0s'"));
    let mut scenario = start(
        Pace::Patient,
        &[("child", &child), ("rekey", &rekey), ("reauth", &reauth)],
    )?;
    let mut peers = started(
        &mut scenario,
        &[
            (Login::Key, "rekeys.child", "child sync"),
            (Login::Key, "keeps.child", "ike sync move"),
            (Login::Key, "keeps.rekey", "sync child move"),
            (Login::Key, "rekeys.reauth", NO_TICKET),
            (Login::Key, "resumes.reauth", "resume sync"),
        ],
    )?;
    // On a busy machine, a lifetime may be over before each trick has succeeded.
    for peer in &mut peers {
        until(secs(30), "a login", || Ok(peer.report()?.up > 0.0))?;
    }
    let end = |peer: &mut Resister| Ok(peer.report()?.up + f64::from(life) + bound());
    let limits = peers.iter_mut().map(end).collect::<Result<Vec<_>>>()?;
    let mut all = peers.iter_mut().zip(limits);
    // The first may go on with the keys of its later Child SAs.
    let old_keys = are_gone(&mut scenario, all.next(), |r| r.first_keys);
    are_gone(&mut scenario, all, |r| r.answered).and(old_keys)?;
    let report = peers[0].report()?;
    ensure!(report.answered > report.up + f64::from(life), "{report:?}");
    scenario.crowd.lab.passed();
    Ok(())
}

#[drill]
fn a_successor_carries_out_withdrawals_and_without_one_terminate_fails() -> Result<()> {
    let mut scenario = start(Pace::Patient, &[])?;
    let mut peers = peers(
        &mut scenario,
        &[
            (Login::Key, "before.keys", LATE_TRICKS),
            (Login::Password, "carol", NO_TICKET),
            (Login::Key, "after.keys", LATE_TRICKS),
            (Login::Key, "named.keys", ALL_TRICKS),
            (Login::Password, "dave", ALL_TRICKS),
            (Login::Certificate, "erin", ALL_TRICKS),
        ],
    )?;
    let owner = scenario.crowd.place(false)?;
    let leader = scenario.crowd.leader()?;
    let (before, after) = peers.split_at_mut(2);
    let ways = [Withdrawal::TerminateIke, Withdrawal::Disable];
    let mut orders = withdraw(&scenario, leader, before, &ways)?;
    // The owner dies between its Delete and the deadline.
    until(secs(30), "the owner has begun", || {
        Ok(before[0].report()?.deleted > 0.0 || orders[0].is_over()?)
    })?;
    scenario.crowd.members[owner].kill9()?;
    // It never learns of these.
    let ways = [
        Withdrawal::TerminateIke,
        Withdrawal::Terminate("--identity"),
        Withdrawal::Disable,
        Withdrawal::Revoke,
    ];
    orders.extend(withdraw(&scenario, leader, after, &ways)?);
    scenario.is_served_again()?;
    let gap = Pace::Patient.longest_gap().as_secs_f64();
    let limits = orders.iter().map(|order| order.at + gap + bound());
    are_gone(&mut scenario, peers.iter_mut().zip(limits), |r| r.answered)?;

    let successor = scenario.crowd.active()?;
    scenario.crowd.members[successor].kill9()?;
    let last = (0..3).find(|n| ![owner, successor].contains(n));
    terminate_fails(&scenario, last.unwrap_or_default(), "no majority")?;
    scenario.crowd.lab.passed();
    Ok(())
}
