//! A change of the policy gets the same verdict at every entrance (invariant 18).

use anyhow::ensure;
use evergate_cluster_tests::bad_changes::{BAD_CHANGES, BadChange, PRESENT};
use evergate_cluster_tests::console::{Client, Console};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::{WITH_CONSOLE, binary};
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::{Result, secs, until};
use std::fs;

fn ctl(duo: &Duo, line: &str) -> Result<String> {
    duo.member.ctl(&Vec::from_iter(line.split_whitespace()))
}

fn is_refused(outcome: Result<String>, verdict: &str) -> Result<()> {
    let refusal = outcome.as_ref().err().map(|error| format!("{error:#}"));
    let has_verdict = refusal.is_some_and(|refusal| refusal.contains(verdict));
    ensure!(has_verdict, "{outcome:?} instead of {verdict:?}");
    Ok(())
}

/// Submits the console's form for a change, and returns the page as an error if it has problems.
fn by_console(browser: &Client, change: &BadChange, version: &str) -> Result<String> {
    let BadChange { kind, name, .. } = change;
    let mut form = format!("csrf={}&name={name}&opened={version}", browser.csrf()?);
    for (key, value) in change.settings {
        if key.starts_with("children.") {
            form += "&entry:children=net";
        }
        form = [
            &form,
            "&key:",
            key,
            "=",
            value.split('\'').nth(1).unwrap_or(value),
        ]
        .concat();
    }
    let page = if name.is_empty() { "edit" } else { "new" };
    let answer = browser.post(&format!("/configuration/{kind}/{page}"), &form)?;
    ensure!(answer.status == 200, "{}", answer.text());
    Ok("a review".to_owned())
}

fn by_commands(duo: &Duo, change: &BadChange) -> Result<()> {
    let BadChange { kind, name, .. } = change;
    let creates = if name.is_empty() { "" } else { "--create" };
    let keys = change.lines().replace(" = ", "=");
    let set = format!("set {kind} {name} {creates} {keys}");
    for command in [&set[..]]
        .into_iter()
        .chain(change.commands.iter().copied())
    {
        is_refused(ctl(duo, command), change.verdict)?;
    }
    Ok(())
}

#[drill]
fn a_bad_change_is_refused_at_every_entrance() -> Result<()> {
    let mut duo = Duo::start_with(&Setup::new(V4), &[WITH_CONSOLE])?;
    duo.peer.initiate(C1, C1)?;
    let before = duo.agree(1)?;
    let file = duo.member.dir().join("evergate.toml").display().to_string();
    let good = fs::read_to_string(&file)? + PRESENT;
    fs::write(&file, &good)?;
    ctl(&duo, "reload")?;
    let version = duo.member.status()?["policy_version"].clone();
    let console = Console::start(&duo.lab, "gw", &duo.member, duo.member.inside()[0])?;
    let browser = console.person(&duo.member, "alice", "administrator")?;
    for change in BAD_CHANGES {
        by_commands(&duo, change)?;
        let opened = version.to_string();
        let page = by_console(&browser, change, opened.trim_matches('"'));
        is_refused(page, change.verdict)?;
        fs::write(&file, good.clone() + &change.toml())?;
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
    drop(console);
    duo.member.stop()?;
    for change in BAD_CHANGES {
        fs::write(&file, good.clone() + &change.toml())?;
        let known = duo.member.log()?.len();
        duo.member.spawn(&[])?;
        until(secs(20), "the starting member gives the verdict", || {
            Ok(duo.member.log()?[known..].contains(change.verdict))
        })?;
        // A member whose file is well-formed goes on with the policy that it has.
        until(secs(20), "the member serves or has ended", || {
            Ok(duo.member.process()?.ended()?.is_some()
                || duo.member.status().and_then(|_| duo.member.stop()).is_ok())
        })?;
    }
    fs::write(&file, &good)?;
    duo.member.start_again(&[])?;
    let misspelt = ctl(&duo, "set connection c1 children.c2.rekey_time=2h");
    is_refused(misspelt, "there is no child \"c2\"")?;
    let hook = "set connection c1 children.c1.updown=/bin/true";
    is_refused(ctl(&duo, hook), "this member runs no hook")?;
    ensure!(duo.member.status()?["policy_version"] == version);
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

#[drill]
fn huge_documents_are_refused_within_half_a_gibibyte() -> Result<()> {
    let numbers = |count| "1234,".repeat(count);
    let lists = (0..100).map(|n| ["a", &n.to_string(), " = [", &numbers(60_000), "]\n"].concat());
    let lines = (0..1_800_000).map(|n| ["a", &n.to_string(), "=1234567\n"].concat());
    let networks = "'10.0.0.0/24',".repeat(8000);
    let heirs = (0..3600).map(|n| ["[connections.c", &n.to_string(), "]\ninherit='t'\n"].concat());
    let template = format!("[templates.t]\nchildren.n.local_ts = [{networks}]\n");
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("huge.toml").display().to_string();
    for (text, verdict) in [
        (format!("a = [{}]", numbers(6_000_000)), "items"),
        (lists.collect(), "numbers"),
        (lines.collect(), "numbers"),
        (template + &String::from_iter(heirs), "inherited"),
    ] {
        fs::write(&file, text)?;
        let check = ["prlimit", "--data=536870912", &binary()?, "check", &file];
        is_refused(run(&check), verdict)?;
    }
    Ok(())
}
