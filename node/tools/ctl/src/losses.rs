//! The output of `ctl config` on the effects of a new policy, and the SAs that lose their access.

use super::tables::counted;
use evergate_proto::admin::{ApplyConfigResponse, LostAccess};

/// A line for each effect, and then a heading and a line for each SA, if there are any.
pub(super) fn text(done: &ApplyConfigResponse, is_trial: bool) -> String {
    let effects = String::from_iter(
        done.effects
            .iter()
            .map(|effect| format!("{}\n", effect.text)),
    );
    let count = done.loss_count;
    let heading = match (count, is_trial) {
        (0, _) => return effects,
        (_, true) => format!("{} would lose access:\n", counted(count, "SA")),
        (1, false) => "1 SA loses access, and is being ended:\n".to_owned(),
        (_, false) => format!("{count} SAs lose access, and are being ended:\n"),
    };
    effects + &heading + &lines(&done.losses, count)
}

/// A line for each of the `listed` SAs, and one for the rest of all `count`.
pub(super) fn lines(listed: &[LostAccess], count: u64) -> String {
    String::from_iter(listed.iter().map(line)) + &more(count, listed.len())
}

/// The last line of a list that lacks some of its `count` items.
pub(super) fn more(count: u64, listed: usize) -> String {
    match count.saturating_sub(listed as u64) {
        0 => String::new(),
        rest => format!("  and {rest} more\n"),
    }
}

fn line(lost: &LostAccess) -> String {
    let LostAccess {
        remote_id,
        connection,
        reason,
        ..
    } = lost;
    let user = match &lost.user {
        user if user.is_empty() || user == remote_id => String::new(),
        user => format!(" (user {user:?})"),
    };
    let sa = match lost.child_sa {
        Some(spi) => format!("Child SA {spi:#010x}"),
        None => format!("IKE SA {:#018x}", lost.ike_sa),
    };
    format!("  {remote_id}{user}, connection {connection:?}, {sa}: {reason}\n")
}
