//! People who sign in at the portal, and reach what the access rules allow.

mod company;
mod invited;
mod planes;
pub(crate) mod reach;

use anyhow::{Context, ensure};
use evergate_cluster_tests::Result;
use evergate_cluster_tests::console::{Answer, Client};
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::member::Member;
use serde_json::Value;

/// The host of the person's laptop.
const LAPTOP: &str = "peer3";

/// The address of the pool's DNS server.
const DNS: &str = "10.10.2.53";

/// Runs `evergate ctl` with these words.
fn ctl(member: &Member, line: &str) -> Result<String> {
    member.ctl(&line.split_whitespace().collect::<Vec<_>>())
}

/// The same for JSON.
fn ctl_json(member: &Member, line: &str) -> Result<Value> {
    let text = ctl(member, &format!("{line} --json"))?;
    serde_json::from_str(&text).context(text.clone())
}

/// Adds the laptop's host and the DNS server, and the connection `people` with these options.
fn enable_remote_access(lab: &mut Lab, member: &Member, options: &str) -> Result<()> {
    lab.add_peer(3)?;
    lab.ip("host", &format!("addr add {DNS}/24 dev eth0"))?;
    let line = format!("remote-access enable --dns {DNS} {options}");
    ctl(member, &line).map(drop)
}

/// Checks that a response is a page that names a problem, which is neither a fault of the server
/// nor too many attempts.
fn is_refusal(answer: &Answer, what: &str) -> Result<()> {
    let status = answer.status;
    let page = answer.text();
    ensure!(
        (400..429).contains(&status) && page.contains("problem\""),
        "{what}: {status}: {page}"
    );
    Ok(())
}

/// Checks that a client has no session.
fn is_signed_out(client: &Client) -> Result<()> {
    let answer = client.get("/")?;
    let to = answer.location()?;
    ensure!(to.contains("/sign-in"), "sent to {to}");
    Ok(())
}
