//! Measures how long a peer that resists is still answered after its access was taken away.
//! `cluster-tests/measure-withdrawal` builds and starts it, once for each binary.

use evergate_cluster_tests::cluster::Pace;
use evergate_cluster_tests::resisting::{ALL_TRICKS, LATE_TRICKS, Login, Siege, Withdrawal, now};
use evergate_cluster_tests::{Result, millis};
use std::io::Write;

/// Seconds after which a peer that is still answered counts as staying.
const NEVER: f64 = 10.0;

/// Seconds after the start of a command at which the owner dies, at the latest.
const KILL: f64 = 0.5;

/// The columns of the table, each without a takeover and with one.
const CASES: [(Withdrawal, Login, &str); 3] = [
    (Withdrawal::Disable, Login::Password, ALL_TRICKS),
    (Withdrawal::Revoke, Login::Certificate, ALL_TRICKS),
    (Withdrawal::TerminateIke, Login::Password, LATE_TRICKS),
];

fn main() -> Result<()> {
    let mut row = vec![std::env::args().nth(1).unwrap_or_default()];
    let mut siege = Siege::start(Pace::Usual, millis(5), &[])?;
    for case in CASES {
        for has_takeover in [false, true] {
            let name = format!("user{}", row.len());
            row.push(match measure(&mut siege, &name, case, has_takeover)? {
                Some(seconds) => format!("{:.2} s", seconds.max(0.0)),
                None => "never".to_owned(),
            });
        }
    }
    siege.crowd.lab.passed();
    Ok(writeln!(std::io::stdout(), "| {} |", row.join(" | "))?)
}

/// Seconds from the start of the command to the last answer, if the answers end.
fn measure(
    siege: &mut Siege,
    name: &str,
    (how, login, tricks): (Withdrawal, Login, &'static str),
    has_takeover: bool,
) -> Result<Option<f64>> {
    let owner = siege.crowd.active()?;
    let mut peer = siege.peer(login, name, tricks)?;
    peer.is_at_work()?;
    let other = (owner + 1) % siege.crowd.members.len();
    let mut order = siege.withdraw(other, &mut peer, how)?;
    if has_takeover {
        while !order.is_over()? && peer.report()?.deleted < order.at && now() < order.at + KILL {
            std::thread::sleep(millis(5));
        }
        siege.crowd.members[owner].kill9()?;
        siege.is_served_again()?;
    }
    let last = siege.last_answer(&mut peer, |report| report.answered, order.at + NEVER)?;
    if has_takeover {
        siege.crowd.start_again(owner)?;
    }
    Ok(last.map(|at| at - order.at))
}
