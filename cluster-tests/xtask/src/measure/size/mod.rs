//! Measures how costs grow up to the size of a large concentrator.

mod calls;
mod controller;
mod people;
mod recovery;
mod sites;
mod storm;

use super::results::Results;
use crate::{binaries, project::absolute};
use clap::ValueEnum;
use evergate_cluster_tests::member::{Member, binary};
use evergate_cluster_tests::{Result, lab::Lab, process, secs, until};
use evergate_testkit::usage::Usage;
use std::{path::PathBuf, thread::sleep, time::Duration};

/// The longest wait for a member that starts, or for a load.
const PATIENCE: Duration = secs(3600);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// What to measure [default: all]
    parts: Vec<Part>,
    /// Numbers of sites, ascending, besides 10 and 200
    #[arg(long, value_delimiter = ',', default_values_t = [5000, 50_000], value_parser = clap::value_parser!(u32).range(400..))]
    sites: Vec<u32>,
    /// Number of clients in the storm
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1001..))]
    clients: u32,
    /// Number of users with access rules; the soak has five logins for each
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u32).range(101..))]
    users: u32,
    /// Number of rounds; the controller and the parts with users have their own
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// An earlier evergate binary, which is measured with up to 1,500 sites in the same rounds
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    beside: Option<PathBuf>,
    #[command(flatten)]
    binaries: binaries::Both,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// A change, a handshake, memory beside charon's, and the tools, on a standalone member
    Sites,
    /// A takeover, a restart and a join, with a tunnel for each site
    Recovery,
    /// The start of a member that initiates to all sites
    Calls,
    /// The Kubernetes controller, with an object for each site
    Controller,
    /// Clients that connect to three members at once, beside an established tunnel
    Storm,
    /// The end of one user's credential while all are connected, beside that among 100
    Withdrawal,
    /// Memory and disk after many logins and logouts
    Soak,
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    args.binaries.release()?;
    let parts = match &args.parts[..] {
        [] => Part::value_variants(),
        named => named,
    };
    let mut lines = Vec::new();
    for part in parts {
        lines.extend(match part {
            Part::Sites => sites::measure(args, results)?,
            Part::Recovery => recovery::measure(args, results),
            Part::Calls => calls::measure(args, results),
            Part::Controller => controller::measure(args, results),
            Part::Storm => storm::measure(args, results),
            Part::Withdrawal => people::withdrawal(args, results)?,
            Part::Soak => people::soak(args, results)?,
        });
    }
    results.print(&lines)
}

/// A standalone member with these further tables, which is not started yet.
pub(super) fn standalone(lab: &Lab, host: &str, tables: &str) -> Result<Member> {
    let file = format!(
        "[member]\nname = 'm1'\nstate_dir = '{{dir}}/state'\nkey_file = '{{dir}}/key'\n\
         admin_socket = '{{dir}}/admin.sock'\n{tables}"
    );
    let member = Member::with_config(lab, host, &file)?;
    let key = member.dir().join("key").display().to_string();
    process::run(&[&binary()?, "keygen", "--out", &key])?;
    Ok(member)
}

/// Waits until a member that is starting has its policy, and answers.
fn until_serving(member: &Member) -> Result<()> {
    until(PATIENCE, "the member serves", || {
        let status = member.status();
        Ok(status.is_ok_and(|status| status["connections"].as_u64() > Some(0)))
    })
}

/// Waits until processes have done the work that they began, and returns their usage so far. With
/// many SAs a member is never idle, so the wait ends after 10 s.
fn settle(pids: &[u32]) -> Result<Usage> {
    let mut usage = Usage::of(pids)?;
    for _ in 0..20 {
        sleep(secs(1) / 2);
        let before = std::mem::replace(&mut usage, Usage::of(pids)?);
        if usage.cpu - before.cpu < secs(1) / 10 {
            break;
        }
    }
    Ok(usage)
}
