//! `evergate ctl keys`: the cluster keys, their rotation, and the removal of retired ones.

use super::{
    Client, CtlArgs, CtlError,
    backup::{self, Destination},
    error_message,
    listed::moment,
    tables::{either, table},
    timed, with_remarks,
};
use evergate_proto::admin::{
    AdvanceKeyRotationRequest, BeginKeyRotationRequest, ListKeysRequest, PruneKeysRequest,
    RetiredKey,
};
use serde_json::json;
use std::{
    collections::BTreeSet,
    io::{Write, stderr},
    num::NonZeroUsize,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use tokio::time::sleep;
use tonic::Status;

/// The directory of the packages' backups.
const BACKUPS: &str = "/var/backups/evergate";

/// Pause between two steps of a rotation. Members announce their keys every two seconds.
const PAUSE: Duration = Duration::from_millis(500);

const AFTER_ROTATION: &str = "Save the key file again: no earlier copy opens this backup. The \
    former key stays, for earlier backups, until `ctl keys prune`.\n";

/// `evergate ctl keys`
#[derive(Debug, clap::Subcommand)]
pub(super) enum KeysCommand {
    /// Give all members a new cluster key and make a backup with it, or resume that
    Rotate {
        /// The backup's file, which must not exist, or its directory; - is standard output
        /// [default: /var/backups/evergate]
        backup: Option<PathBuf>,
    },
    /// Name the backups that retired keys open, and remove those keys from all members
    Prune {
        /// The IDs of the keys; all retired ones by default
        keys: Vec<String>,
        /// Confirm the removal. Without this flag, only name the keys and their backups
        #[arg(long)]
        yes: bool,
    },
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    change: Option<&KeysCommand>,
) -> Result<String, CtlError> {
    match change {
        None => (list(client, arguments).await).map_err(|s| error_message(arguments, &s)),
        Some(KeysCommand::Rotate { backup }) => rotate(client, arguments, backup.as_deref()).await,
        Some(KeysCommand::Prune { keys, yes }) => prune(client, arguments, keys, *yes).await,
    }
}

async fn list(client: &mut Client, arguments: &CtlArgs) -> Result<String, Status> {
    let request = timed(arguments, ListKeysRequest {});
    let all = client.list_keys(request).await?.into_inner().keys;
    let rows = all.iter().map(|k| {
        let use_of = match (k.used, k.first) {
            (true, _) => "used",
            (false, true) => "next",
            (false, false) => "former",
        };
        let needed = if k.needed { "needed" } else { "" };
        [
            k.member.clone(),
            k.key.clone(),
            use_of.to_owned(),
            needed.to_owned(),
        ]
    });
    let text = table(["MEMBER", "KEY", "", ""], rows.collect());
    Ok(arguments.show_all(&all, text))
}

async fn rotate(
    client: &mut Client,
    arguments: &CtlArgs,
    place: Option<&Path>,
) -> Result<String, CtlError> {
    // Only the packages make this directory.
    if place.is_none() && !Path::new(BACKUPS).exists() {
        evergate_files::create_directory(Path::new(BACKUPS)).map_err(|error| {
            let why = format!("cannot create {BACKUPS} ({error}): name a place for the backup");
            CtlError::Refused(why)
        })?;
    }
    let keep_all = place.is_none_or(Path::is_dir).then_some(NonZeroUsize::MAX);
    let destination = || Destination::choose(place.unwrap_or(Path::new(BACKUPS)), keep_all);
    // A bad place is refused before anything changes. A directory may get a further backup
    // meanwhile, so the file is chosen again.
    destination()?;
    let begun = client.begin_key_rotation(timed(arguments, BeginKeyRotationRequest {}));
    begun.await.map_err(|s| error_message(arguments, &s))?;
    let key = await_new_key(client, arguments).await?;
    let destination = destination()?;
    let stored = backup::store(client, arguments, &destination).await?;
    stored.confirmation?;
    let file = destination.file.display().to_string();
    let done = format!("All members seal with cluster key {key}. The backup is in {file}\n");
    let result = match destination.is_stdout() {
        true => String::new(),
        false => either(arguments.json, &json!({ "key": key, "file": file }), done),
    };
    Ok(with_remarks(arguments, result, AFTER_ROTATION))
}

/// Advances the rotation until only the backup is left, and prints each of the operator's steps
/// once.
async fn await_new_key(client: &mut Client, arguments: &CtlArgs) -> Result<String, CtlError> {
    let began = Instant::now();
    let mut printed = BTreeSet::new();
    loop {
        let advanced = client.advance_key_rotation(timed(arguments, AdvanceKeyRotationRequest {}));
        let progress = advanced.await.map_err(|s| error_message(arguments, &s))?;
        let progress = progress.into_inner();
        if !progress.key.is_empty() {
            return Ok(progress.key);
        }
        for step in progress.steps {
            if printed.insert(step.clone()) {
                let _ = writeln!(stderr(), "waiting for you: {step}");
            }
        }
        if began.elapsed().as_secs() >= arguments.timeout {
            let mut missing = progress.waiting;
            missing.push("run this command again to resume".to_owned());
            return Err(CtlError::NotReached {
                condition: "rotated",
                seconds: arguments.timeout,
                missing,
            });
        }
        sleep(PAUSE).await;
    }
}

async fn prune(
    client: &mut Client,
    arguments: &CtlArgs,
    keys: &[String],
    is_confirmed: bool,
) -> Result<String, CtlError> {
    let request = PruneKeysRequest {
        keys: keys.to_vec(),
        dry_run: !is_confirmed,
    };
    let pruned = client.prune_keys(timed(arguments, request)).await;
    let pruned = pruned.map_err(|s| error_message(arguments, &s))?;
    let pruned = pruned.into_inner();
    if pruned.keys.is_empty() {
        return Ok(arguments.show(&pruned, "There is no retired key.\n".to_owned()));
    }
    let keys: String = pruned.keys.iter().map(describe).collect();
    if !is_confirmed {
        return Err(CtlError::Refused(format!(
            "nothing was changed\n{keys}With --yes these keys are removed, and their backups open only with a key file that you have saved"
        )));
    }
    if !pruned.steps.is_empty() {
        let steps = pruned.steps.join("\n");
        let why = format!("not all members have removed the keys\n{keys}{steps}");
        return Err(CtlError::Refused(why));
    }
    let text = format!("{keys}These keys are removed from all members.\n");
    Ok(arguments.show(&pruned, text))
}

fn describe(retired: &RetiredKey) -> String {
    let key = &retired.key;
    let mut text = format!("Cluster key {key} opens the backups of its time. On record:\n");
    if retired.earlier_backups > 0 {
        text += &format!("  {} earlier ones, and\n", retired.earlier_backups);
    }
    for backup in &retired.backups {
        let taken = moment(backup.taken_ms);
        text += &format!("  {taken}, by {}: {}\n", backup.member, backup.file);
    }
    if retired.backups.is_empty() {
        text += "  none\n";
    }
    text + "  Backups from before the upgrade to 0.3.0 was finalised are not on record.\n"
}
