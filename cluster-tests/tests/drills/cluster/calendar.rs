//! Time passes while all members are down.

use anyhow::ensure;
use evergate_cluster_tests::{Result, calendar::Calendar, cluster::Trio, secs, until};
use std::collections::BTreeSet;

#[drill]
fn an_outage_ages_the_tokens_and_shifts_no_date() -> Result<()> {
    let mut trio = Trio::with_defaults()?;
    let calendar = Calendar::new(&trio.lab)?;
    trio.start_members(&calendar.environment())?;
    let ctl = |trio: &Trio, line: &str| trio.members[0].ctl(&Vec::from_iter(line.split(' ')));
    ctl(&trio, "token create brief --role reader --valid-for 1d")?;
    ctl(&trio, "token create lasting --role reader --valid-for 90d")?;
    let past = |trio: &Trio| anyhow::Ok(ctl(trio, "audit")? + &ctl(trio, "config history")?);
    until(secs(30), "the audit log has every result", || {
        Ok(!ctl(&trio, "audit")?.contains("not known"))
    })?;
    let before = past(&trio)?;

    for member in &mut trio.members {
        member.kill9()?;
    }
    calendar.set(45)?;
    trio.start_members(&calendar.environment())?;
    let expect_expired = |seconds, names: &[&str]| {
        until(
            secs(seconds),
            &format!("just {names:?} have expired"),
            || {
                let tokens = ctl(&trio, "token list")?;
                let expired = tokens.lines().filter(|line| line.contains("has expired"));
                let found = expired.filter_map(|line| line.split_whitespace().next());
                Ok(BTreeSet::from_iter(found) == names.iter().copied().collect())
            },
        )
    };
    expect_expired(60, &["brief"])?;
    let after = past(&trio)?;
    ensure!(after == before, "{before}\nhas become\n{after}");

    // The clocks step while the members run.
    for (n, days) in [50, 55, 60].into_iter().enumerate() {
        calendar.set(days)?;
        let create = format!("token create at-{n} --role reader --valid-for 1d");
        trio.members[n].ctl(&Vec::from_iter(create.split(' ')))?;
        expect_expired(30, &["brief", "at-0", "at-1"][..=n])?;
    }

    // The last two steps were mistakes.
    calendar.set(50)?;
    ctl(&trio, "token revoke lasting")?;
    expect_expired(30, &["brief"])?;
    trio.finish().map(drop)
}
