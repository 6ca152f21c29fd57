//! Measures how long a peer that resists is still answered after its access was taken away.

use crate::binaries;
use crate::project::absolute;
use evergate_cluster_tests::cluster::Pace;
use evergate_cluster_tests::member::choose_binary;
use evergate_cluster_tests::resisting::{
    ALL_TRICKS, LATE_TRICKS, Login, Withdrawal, WithdrawalScenario, now,
};
use evergate_cluster_tests::{Result, millis};
use std::io::Write;
use std::path::{Path, PathBuf};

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

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// An earlier evergate binary, which gets a row of its own
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    old_binary: Option<PathBuf>,
    #[command(flatten)]
    gateway: binaries::Gateway,
}

pub(super) fn run(args: Args) -> Result<()> {
    let own = args.gateway.release()?;
    println!(
        "| binary | user disable | with takeover | new CRL | with takeover | terminate | with takeover |"
    );
    println!("{}|", "| --- ".repeat(7));
    let mut binaries = std::iter::once(own).chain(args.old_binary);
    binaries.try_for_each(|binary| print_row(&binary))
}

fn print_row(binary: &Path) -> Result<()> {
    choose_binary("evergate", binary);
    let mut row = vec![binary.file_name().unwrap_or_default().display().to_string()];
    let mut scenario = WithdrawalScenario::start(Pace::Usual, millis(5), &[])?;
    for case in CASES {
        for has_takeover in [false, true] {
            let name = format!("user{}", row.len());
            row.push(match measure(&mut scenario, &name, case, has_takeover)? {
                Some(seconds) => format!("{:.2} s", seconds.max(0.0)),
                None => "never".to_owned(),
            });
        }
    }
    scenario.crowd.lab.passed();
    Ok(writeln!(std::io::stdout(), "| {} |", row.join(" | "))?)
}

/// Seconds from the start of the command to the last answer, if the answers end.
fn measure(
    scenario: &mut WithdrawalScenario,
    name: &str,
    (how, login, tricks): (Withdrawal, Login, &'static str),
    has_takeover: bool,
) -> Result<Option<f64>> {
    let owner = scenario.crowd.active()?;
    let mut peer = scenario.peer(login, name, tricks)?;
    peer.is_at_work()?;
    let other = (owner + 1) % scenario.crowd.members.len();
    let mut order = scenario.withdraw(other, &mut peer, how)?;
    if has_takeover {
        while !order.is_over()? && peer.report()?.deleted < order.at && now() < order.at + KILL {
            std::thread::sleep(millis(5));
        }
        scenario.crowd.members[owner].kill9()?;
        scenario.is_served_again()?;
    }
    let last = scenario.last_answer(&mut peer, |report| report.answered, order.at + NEVER)?;
    if has_takeover {
        scenario.crowd.start_again(owner)?;
    }
    Ok(last.map(|at| at - order.at))
}
