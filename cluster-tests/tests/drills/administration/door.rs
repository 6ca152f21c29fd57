//! A change of the policy gets the same verdict at every entrance (invariant 18).

use anyhow::ensure;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::{Result, secs, until};
use std::fs;

/// A change that must be refused.
struct BadChange {
    /// The entries that it adds to a file.
    entries: &'static str,
    /// The arguments of `ctl` that make the same change.
    commands: &'static [&'static str],
    /// A part of the refusal.
    verdict: &'static str,
}

const BAD_CHANGES: [BadChange; 5] = [
    BadChange {
        entries: "[connections.globex]\nremote.id = 'globex.test'\n\
                  children.net = { local_ts = ['10.10.2.0/24'], remote_ts = ['10.10.1.0/24'] }",
        commands: &[
            "set connection globex --create remote.id=globex.test \
             children.net.local_ts=10.10.2.0/24 children.net.remote_ts=10.10.1.0/24",
            "site add globex --peer 192.0.2.77 --local-net 10.10.2.0/24 --remote-net 10.10.1.0/24",
        ],
        verdict: "the connection \"c1\" leads to 10.10.1.1/32 already",
    },
    BadChange {
        entries: "[pools.people]\naddrs = '10.10.1.0/24'",
        commands: &[
            "set pool people --create addrs=10.10.1.0/24",
            "remote-access enable --name vpn.test --local-net 10.10.2.0/24 --pool 10.10.1.0/24",
        ],
        verdict: "the connection \"c1\" leads to 10.10.1.1/32 already",
    },
    BadChange {
        entries: "[users.carol]\naddresses = ['10.10.2.53']",
        commands: &[
            "set user carol --create addresses=10.10.2.53",
            "user add carol --no-password --address 10.10.2.53",
        ],
        verdict: "10.10.2.53 is a DNS server of pool \"staff\"",
    },
    BadChange {
        entries: "[access.void]\neverybody = true\nto = ['10.10.2.10']\nexcept = ['10.10.2.0/24']",
        commands: &["set access void --create everybody=true to=10.10.2.10 except=10.10.2.0/24"],
        verdict: "rule \"void\" allows nothing",
    },
    BadChange {
        entries: "[access.wiki]\ngroups = ['staff']\nto = ['10.10.2.200[tcp/443]']",
        commands: &["set access wiki --create groups=staff to=10.10.2.200[tcp/443]"],
        verdict: "rule \"wiki\" restricts nobody",
    },
];

/// The entries that the bad changes are at odds with.
const PRESENT: &str = "[pools.staff]\naddrs = '10.99.0.0/24'\ndns = ['10.10.2.53']\n\
                       [access.everybody]\neverybody = true\nto = ['10.10.2.128/25']";

fn ctl(duo: &Duo, line: &str) -> Result<String> {
    duo.member.ctl(&Vec::from_iter(line.split_whitespace()))
}

fn is_refused(outcome: Result<String>, verdict: &str) -> Result<()> {
    let refusal = outcome.as_ref().err().map(|error| format!("{error:#}"));
    let has_verdict = refusal.is_some_and(|refusal| refusal.contains(verdict));
    ensure!(has_verdict, "{outcome:?} instead of {verdict:?}");
    Ok(())
}

#[drill]
fn a_bad_change_is_refused_at_every_entrance() -> Result<()> {
    let duo = Duo::start(&Setup::new(V4))?;
    duo.peer.initiate(C1, C1)?;
    let before = duo.agree(1)?;
    let file = duo.member.dir().join("evergate.toml").display().to_string();
    let good = format!("{}\n{PRESENT}\n", fs::read_to_string(&file)?);
    fs::write(&file, &good)?;
    ctl(&duo, "reload")?;
    let history = ctl(&duo, "config history")?;
    for change in BAD_CHANGES {
        for command in change.commands {
            is_refused(ctl(&duo, command), change.verdict)?;
        }
        fs::write(&file, format!("{good}{}\n", change.entries))?;
        is_refused(run(&[&binary()?, "check", &file]), change.verdict)?;
        for command in [
            "config apply --force",
            "config apply --dry-run",
            "config diff",
        ] {
            is_refused(ctl(&duo, &format!("{command} {file}")), change.verdict)?;
        }
        is_refused(ctl(&duo, "reload --force"), change.verdict)?;
        fs::write(&file, &good)?;
    }
    let misspelt = ctl(&duo, "set connection c1 children.c2.rekey_time=2h");
    is_refused(misspelt, "there is no child \"c2\"")?;
    let wide = "set access ssh --create everybody=true to=10.10.2.20/24[tcp/22]";
    is_refused(ctl(&duo, wide), "10.10.2.20 for that host, or 10.10.2.0/24")?;
    let hook = "set connection c1 children.c1.updown=/bin/true";
    is_refused(ctl(&duo, hook), "this member runs no hook")?;
    ensure!(ctl(&duo, "config history")? == history);
    let wiki = "set access wiki --create groups=staff to=10.10.2.200";
    is_refused(
        ctl(&duo, &format!("{wiki} --replace wiki")),
        "another entry",
    )?;
    let read = duo.member.status()?["policy_version"].to_string();
    ctl(&duo, "set access everybody to=10.10.2.192/26")?;
    let replacing = format!("{wiki} --replace everybody");
    let stale = format!("{replacing} --expected-version {}", read.trim_matches('"'));
    is_refused(ctl(&duo, &stale), "\"everybody\" has changed since")?;
    ctl(&duo, &replacing)?;
    duo.keeps(&before)?;
    duo.finish().map(drop)
}

#[drill]
fn only_tunnels_that_a_change_names_end_without_force() -> Result<()> {
    let duo = Duo::start(&Setup::new(V4))?;
    let is_ended = || {
        until(secs(20), "the tunnel ends", || {
            Ok(Spis::of(&duo.peer.sas()?).ike.is_empty())
        })
    };
    duo.peer.initiate(C1, C1)?;
    let before = duo.agree(1)?;
    let other = duo.lab.dir().join("other.toml").display().to_string();
    let unnamed = "the change ends tunnels that it does not name";
    for entry in [
        "[connections.other]",
        "[secrets.other]\nids = ['other.test']\nsecret = 'k'",
    ] {
        fs::write(&other, entry)?;
        is_refused(ctl(&duo, &format!("config apply {other}")), unnamed)?;
    }
    duo.member
        .reconfigure("connections.c1", "connections.other")?;
    is_refused(ctl(&duo, "reload"), unnamed)?;
    duo.member
        .reconfigure("connections.other", "connections.c1")?;
    duo.keeps(&before)?;

    // A withdrawal needs no force, whether it names the key or only leaves it out.
    fs::write(&other, "[secrets]")?;
    for withdrawal in ["delete secret c1", &format!("config apply {other}")] {
        ctl(&duo, withdrawal)?;
        is_ended()?;
        ctl(&duo, "config rollback")?;
        duo.peer.initiate(C1, C1)?;
    }
    is_refused(ctl(&duo, "config rollback"), unnamed)?;

    fs::write(&other, "[connections.other]")?;
    let said = ctl(&duo, &format!("config apply --force {other}"))?;
    let effect = "packets to 10.10.1.1/32, fd00:10:1::1/128 lose their protection";
    ensure!(said.contains(effect), "{said}");
    is_ended()?;
    duo.finish().map(drop)
}
