//! What a release lists of its state, and the comparison with what this build lists of it.

use super::logins::Origin;
use super::stage::Stage;
use crate::Result;
use anyhow::{Context, ensure};
use serde_json::Value;
use std::fs;
use std::path::Path;

/// The policy, as `ctl config show` prints it.
const POLICY: &str = "policy.toml";

/// A command of `ctl` with a list or an object as its result.
struct Listing {
    command: &'static str,
    /// The fields that must stay the same, where the release has them.
    fields: &'static str,
    /// Whether a backup has these fields.
    is_in_backup: bool,
    /// Whether opening the state may add items.
    grows: bool,
}

const fn listing(command: &'static str, fields: &'static str) -> Listing {
    Listing {
        command,
        fields,
        is_in_backup: true,
        grows: false,
    }
}

impl Listing {
    const fn not_in_backup(mut self) -> Self {
        self.is_in_backup = false;
        self
    }

    const fn growing(mut self) -> Self {
        self.grows = true;
        self
    }

    fn file(&self) -> String {
        self.command.replace(' ', "-") + ".json"
    }

    fn run(&self, stage: &Stage) -> Result<String> {
        stage.ctl(&format!("{} --json", self.command))
    }
}

/// The fields that no item of the first release has.
const OPTIONAL: [&str; 2] = ["expires_at_ms", "last_login_ms"];

/// Larger numbers are dates, in milliseconds.
const DATES: u64 = 1 << 40;

/// A date is stored on the cluster's clock, whose distance from the calendar each start measures.
const SLACK_MS: u64 = 10_000;

const PERSON: &str = "name groups issuer has_account devices rate monthly_volume destinations";

const LISTINGS: [Listing; 16] = [
    listing(
        "user list",
        "name groups addresses disabled has_password configured removed suspended expires_at_ms \
         last_login_ms",
    ),
    listing("user show person1", PERSON),
    listing("user show person2", PERSON),
    listing("user show employee1@example.org", PERSON),
    listing("user show employee2@example.org", PERSON),
    listing("user show person1", "fresh_until_ms").not_in_backup(),
    listing("user show employee2@example.org", "fresh_until_ms").not_in_backup(),
    listing("user show invited1", "invited_until_ms").not_in_backup(),
    listing("user show invited2", "invited_until_ms").not_in_backup(),
    listing("user devices", "login user label awaits_approval"),
    listing("token list", "name role creator expires_at_ms").not_in_backup(),
    listing("certificates", "subject issuer serial not_after_ms used_by"),
    listing("ca list", "name not_after_ms permitted issued"),
    listing("access history", "address user device from since_ms"),
    listing(
        "audit",
        "number time_ms member caller call arguments result",
    )
    .growing(),
    listing("config history", "version author applied_ms summary").not_in_backup(),
];

/// Writes the listings that the release has.
pub(super) fn write(stage: &Stage, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    fs::write(to.join(POLICY), stage.ctl("config show")?)?;
    for listing in &LISTINGS {
        let is_of_people = listing.command.starts_with("user show");
        if stage.ctl(&format!("{} --help", listing.command)).is_ok()
            && (stage.has_portal || !is_of_people)
        {
            fs::write(to.join(listing.file()), listing.run(stage)?)?;
        }
    }
    Ok(())
}

/// Checks that the member which is asked lists what is written in `frozen`.
pub(super) fn compare(stage: &Stage, frozen: &Path, origin: Origin) -> Result<()> {
    fs::copy(frozen.join(POLICY), stage.work.join(POLICY))?;
    let said = stage.ctl(&format!("config diff --json {POLICY}"))?;
    let difference: Value = serde_json::from_str(&said)?;
    let changes = difference["changes"].as_array().context("no changes")?;
    ensure!(changes.is_empty(), "the policy has changed: {said}");
    for listing in &LISTINGS {
        let file = frozen.join(listing.file());
        if file.exists() && (listing.is_in_backup || origin == Origin::State) {
            let mut then = items(serde_json::from_slice(&fs::read(file)?)?);
            // The backup was made during its own call, which had no result yet.
            let is_open = |item: &&mut Value| origin == Origin::Backup && item["call"] == "Backup";
            for item in then
                .iter_mut()
                .filter(is_open)
                .filter_map(Value::as_object_mut)
            {
                item.remove("result");
            }
            let now = serde_json::from_str(&listing.run(stage)?)?;
            compare_items(listing, &then, &items(now)).context(listing.command)?;
        }
    }
    Ok(())
}

fn items(listed: Value) -> Vec<Value> {
    match listed {
        Value::Array(items) => items,
        one => vec![one],
    }
}

fn compare_items(listing: &Listing, then: &[Value], now: &[Value]) -> Result<()> {
    let is_whole = now.len() == then.len() || (listing.grows && now.len() > then.len());
    ensure!(
        is_whole && !then.is_empty(),
        "{then:#?} has become {now:#?}"
    );
    for field in listing.fields.split_whitespace() {
        let is_listed = |items: &[Value]| items.iter().any(|item| item.get(field).is_some());
        ensure!(
            is_listed(now) || is_listed(then) || OPTIONAL.contains(&field),
            "no item has {field}"
        );
    }
    for (then, now) in then.iter().zip(now) {
        for field in listing.fields.split_whitespace() {
            let is_kept = then
                .get(field)
                .is_none_or(|value| is_same(value, &now[field]));
            ensure!(is_kept, "{field} of {then} has changed: {now}");
        }
    }
    Ok(())
}

/// Whether a value says what a release has said. Later releases add fields to objects, and spell
/// the role `reader` as `ROLE_READER`.
fn is_same(then: &Value, now: &Value) -> bool {
    match (then, now) {
        (Value::Object(then), _) => then.iter().all(|(key, value)| is_same(value, &now[key])),
        (Value::Array(then), Value::Array(now)) => {
            then.len() == now.len() && then.iter().zip(now).all(|(a, b)| is_same(a, b))
        }
        (Value::String(then), Value::String(now)) => {
            then == now || *now == format!("ROLE_{}", then.to_uppercase())
        }
        (Value::Number(then), Value::Number(now)) => match then.as_u64().zip(now.as_u64()) {
            Some((then, now)) if then > DATES => then.abs_diff(now) < SLACK_MS,
            _ => then == now,
        },
        _ => then == now,
    }
}
