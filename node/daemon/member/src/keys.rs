//! Loads a running member's cluster keys from their file and announces them, so that all members
//! switch to a new key together.

use crate::registration::commit;
use evergate_catalog::log;
use evergate_cluster::Replica;
use evergate_host::until_tick;
use evergate_state::{Command, KeyId, MemberKeys, Owner};
use evergate_store::{ClusterKey, KeyRing};
use std::{path::Path, time::Duration};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Interval between checks for changes to announce.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Announces the keys that this member (process `me`) has and needs, whenever they differ from the
/// replicated state.
pub(crate) async fn announce(replica: Replica, me: Owner, stop: CancellationToken) {
    let announcing = async {
        loop {
            if let Some(command) = news(&replica, &me)
                && let Err(error) = commit(&replica, command).await
            {
                // There is no majority, or a newer process of this member is running.
                tracing::debug!(%error, "cannot report this member's keys to the cluster");
            }
            sleep(until_tick(POLL_INTERVAL)).await;
        }
    };
    stop.run_until_cancelled(announcing).await;
}

fn news(replica: &Replica, me: &Owner) -> Option<Command> {
    let (ring, needs) = replica.keys();
    let keys = MemberKeys {
        has: ring.ids(),
        needs,
    };
    let news = replica.read(|s| s.is_current(me) && s.keys_of(&me.member) != Some(&keys));
    news.then(|| Command::AnnounceKeys {
        member: me.member.clone(),
        incarnation: me.incarnation,
        keys,
    })
}

/// Reloads the keys from the file, if they changed.
pub(crate) fn reload(replica: &Replica, path: &Path) {
    let (ring, needed) = replica.keys();
    match take(&ring, path, &needed) {
        Ok(None) => {}
        Ok(Some(ids)) => {
            let keys: Vec<String> = ids.iter().map(ToString::to_string).collect();
            log!(
                ClusterKeysReloaded,
                keys = keys.join(" "),
                "cluster keys: {}",
                keys.join(" ")
            );
        }
        Err(error) => {
            log!(ClusterKeysRefused, %error, "cannot reload the cluster keys, keeping the old ones: {error}");
        }
    }
}

/// Loads the file's keys and returns their IDs, or `None` if they are unchanged.
fn take(ring: &KeyRing, path: &Path, needed: &[KeyId]) -> anyhow::Result<Option<Vec<KeyId>>> {
    let before = ring.ids();
    ring.replace(ClusterKey::all_from_file(path)?, needed)?;
    let after = ring.ids();
    Ok((after != before).then_some(after))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_file_that_lacks_a_needed_key_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let first = ClusterKey::create_file(&path).unwrap();
        let ring = KeyRing::from(first);
        let old = ring.ids()[0];
        assert_eq!(take(&ring, &path, &[old]).unwrap(), None);
        let new = ClusterKey::generate().unwrap();
        new.add_to_file(&path).unwrap();
        let both = take(&ring, &path, &[old]).unwrap().unwrap();
        assert!(both.len() == 2 && both[1] == old);
        fs::write(&path, new.reveal()).unwrap();
        let error = take(&ring, &path, &[old]).unwrap_err().to_string();
        assert!(
            error.contains(&old.to_string()) && error.contains("still needed"),
            "{error}"
        );
        assert_eq!(ring.ids(), both);
        assert_eq!(take(&ring, &path, &[]).unwrap().unwrap(), both[..1]);
        fs::write(&path, "no key").unwrap();
        assert!(take(&ring, &path, &[]).is_err());
        assert_eq!(ring.ids(), both[..1]);
    }
}
