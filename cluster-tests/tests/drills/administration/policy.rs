//! The policy is changed entry by entry through all members, beside a tunnel.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio};
use evergate_cluster_tests::member::{Member, binary};
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};

const G: &str = "g1";

/// Runs a line of the shell, in which `ctl` talks to this member.
fn shell(member: &Member, line: &str) -> Result<String> {
    let socket = member.dir().join("admin.sock");
    let prelude = format!(
        "ctl() {{ {:?} ctl --socket {socket:?} \"$@\"; }}",
        binary()?
    );
    let directory = member.dir();
    run(&[
        "sh",
        "-ec",
        &format!("export TMPDIR={directory:?}; {prelude}; {line}"),
    ])
}

fn refuses(member: &Member, line: &str, words: &str) -> Result<()> {
    let said = shell(member, &format!("if {line} 2>&1; then exit 1; fi"))?;
    ensure!(said.contains(words), "{line}: {said}");
    Ok(())
}

fn version(member: &Member) -> Result<u64> {
    let history: serde_json::Value =
        serde_json::from_str(&member.ctl(&["config", "history", "--json"])?)?;
    history[0]["version"].as_u64().context("no version")
}

/// Waits until a member prints an entry with these words.
fn shows(member: &Member, entry: [&str; 2], words: &str) -> Result<()> {
    until(secs(60), "the member has the entry", || {
        let said = member.ctl(&["get", entry[0], entry[1]])?;
        ensure!(said.contains(words), "{said}");
        Ok(true)
    })
}

/// Runs a command of `ctl` at all members at once, with the member's number in place of `#`.
fn at_once(trio: &Trio, command: &str) -> Result<()> {
    let mut script = String::new();
    for (n, member) in trio.members.iter().enumerate() {
        let socket = member.dir().join("admin.sock");
        let command = command.replace('#', &n.to_string());
        script += &format!("{:?} ctl --socket {socket:?} {command} &\n", binary()?);
        script += "started=\"$started $!\"\n";
    }
    script += "for process in $started; do wait $process; done";
    run(&["sh", "-ec", &script]).map(drop)
}

/// No change overwrites or refuses another one.
fn concurrent_changes_all_count(trio: &Trio) -> Result<()> {
    at_once(trio, "set pool p# --create addrs=10.99.#.0/24")?;
    at_once(trio, "site add s# --remote-net 10.97.#.0/24")?;
    for n in 0..MEMBERS {
        let first = &trio.members[0];
        shows(
            first,
            ["pool", &format!("p{n}")],
            &format!("10.99.{n}.0/24"),
        )?;
        shows(
            first,
            ["connection", &format!("s{n}")],
            &format!("10.97.{n}.0/24"),
        )?;
    }
    at_once(trio, "site remove s#")
}

fn wrong_changes_change_nothing(member: &Member) -> Result<()> {
    let read_at = version(member)?;
    shell(member, "ctl set pool p0 dns=10.10.2.53")?;
    shell(
        member,
        &format!("ctl set pool p1 dns=10.10.2.53 --expected-version {read_at}"),
    )?;
    shell(
        member,
        "ctl set connection spare --create remote.id=spare.test pools=p1",
    )?;
    let before = version(member)?;
    let stale = format!("ctl delete pool p0 --expected-version {read_at}");
    for (line, words) in [
        (&stale[..], "has changed since version"),
        (
            "ctl set pool p0 --create addrs=10.98.0.0/24",
            "exists already",
        ),
        ("ctl set pool p9 dns=::1", "there is no pool \"p9\""),
        ("ctl set pool p0 dsn=::1", "pools.p0.dsn: unknown key `dsn`"),
        (
            "ctl delete pool p1",
            "connections.spare.pools: needs the pool \"p1\"",
        ),
        ("VISUAL='echo x=1 >>' ctl edit pool p0", "your edit is in"),
        ("true | ctl set pool p0 --file -", "is empty"),
        (
            "ctl get pool p0 --json | ctl set pool p0 --file -",
            "is JSON",
        ),
        (
            "ctl config show --json | ctl config apply -",
            "this is JSON",
        ),
        ("ctl config confirm", "does not await a confirmation"),
    ] {
        refuses(member, line, words)?;
    }
    let said = shell(member, "ctl delete connection spare --dry-run")?;
    ensure!(said.contains("removed connection spare"), "{said}");
    for line in ["ctl config show", "ctl config show --defaults"] {
        let said = shell(member, &format!("{line} | ctl config apply -"))?;
        ensure!(said.contains("unchanged"), "{said}");
    }
    let check = format!("ctl config show | {:?} check -", binary()?);
    let said = shell(member, &check)?;
    ensure!(said.contains("-: good"), "{said}");
    ensure!(version(member)? == before);
    Ok(())
}

#[drill]
fn entries_are_changed_one_by_one_and_an_unconfirmed_change_is_undone() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], |_| {})?;
    let before = trio.up(G)?;
    let owner = trio.active(G)?;
    let used = (owner + 1) % MEMBERS;
    concurrent_changes_all_count(&trio)?;
    wrong_changes_change_nothing(&trio.members[0])?;

    let said = shell(
        &trio.members[0],
        "VISUAL='sed -i s/2.53/2.54/' ctl edit pool p0",
    )?;
    ensure!(said.contains("  + dns = [\"10.10.2.54\"]\n"), "{said}");
    shows(&trio.members[used], ["pool", "p0"], "10.10.2.54")?;
    let confirmed = "ctl set pool p0 dns=10.10.2.55 --confirm-within 5m
                     ctl doctor || true; ctl status; ctl config confirm";
    let said = shell(&trio.members[used], confirmed)?;
    ensure!(said.contains("will be rolled back to version"), "{said}");
    ensure!(said.contains("\nrollback    at "), "{said}");
    shell(
        &trio.members[used],
        "ctl set pool p0 dns=10.10.2.56 --confirm-within 3s",
    )?;
    trio.members[used].kill9()?;
    let survivor = &trio.members[owner];
    until(secs(60), "the survivors roll the change back", || {
        Ok(survivor
            .ctl(&["config", "history"])?
            .contains("rollback of unconfirmed version"))
    })?;
    shows(survivor, ["pool", "p0"], "10.10.2.55")?;
    refuses(survivor, "ctl config confirm", "applied by the rollback")?;
    trio.start_again(used)?;
    trio.keeps(G, &before)?;
    trio.finish()?;
    Ok(())
}
