//! Time passes while all members are down.

use anyhow::ensure;
use evergate_cluster_tests::{Result, calendar::Calendar, cluster::Trio, secs, until};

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
    until(secs(60), "one token has expired", || {
        let tokens = ctl(&trio, "token list")?;
        Ok(tokens.matches("has expired").count() == 1)
    })?;
    let after = past(&trio)?;
    ensure!(after == before, "{before}\nhas become\n{after}");

    // The clocks step while the members run.
    for (n, days) in [50, 55, 60].into_iter().enumerate() {
        calendar.set(days)?;
        let create = format!("token create at-{n} --role reader --valid-for 1d");
        trio.members[n].ctl(&Vec::from_iter(create.split(' ')))?;
        until(secs(30), "only the earlier tokens have expired", || {
            Ok(ctl(&trio, "token list")?.matches("has expired").count() == n + 1)
        })?;
    }
    trio.finish().map(drop)
}
