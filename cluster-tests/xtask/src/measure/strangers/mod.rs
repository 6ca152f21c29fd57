//! Measures the effect of an attacker's load on peers, compared with another build.
//! `cluster-tests/measure-strangers` builds and starts it.
//!
//! `measure PART BUILD` measures one part with the binary in `EVERGATE_BIN` and prints the result
//! as a line of JSON. `report FILE` formats such lines as a table.
//! `redirects` prints the table of `cluster-tests/measure-redirects`.

mod gateway;
mod liveness;
mod logins;
mod padded;
mod redirects;
mod report;
mod selectors;
mod stranger;

use anyhow::{Context, bail};
use evergate_cluster_tests::Result;
use std::io::Write;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["measure", part, build] => {
            let mut line = match part {
                "liveness" => liveness::measure()?,
                "logins" => logins::measure()?,
                "padded" => padded::measure()?,
                "selectors" => selectors::measure()?,
                _ => bail!("{part:?} is no part"),
            };
            (line["part"], line["build"]) = (part.into(), build.into());
            say(&line.to_string())
        }
        ["redirects"] => redirects::measure(),
        ["report", file] => {
            let text = std::fs::read_to_string(file).with_context(|| file.to_owned())?;
            let lines = text.lines().map(serde_json::from_str);
            report::print(&lines.collect::<std::result::Result<Vec<_>, _>>()?)
        }
        _ => bail!("measure PART BUILD, report FILE or redirects"),
    }
}

pub(crate) fn say(line: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{line}")?)
}
