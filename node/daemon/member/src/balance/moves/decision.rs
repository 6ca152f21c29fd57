//! Decides when an IKE SA follows its peer's packets to another member.

use std::time::Duration;

evergate_catalog::limits! {
    /// Time for which a peer's packets must all arrive at another member before its SA moves there.
    /// Routes that are still converging move no SA.
    const DETOUR: Duration = Duration::from_secs(2);

    /// The same for an SA on TCP or on a forwarded address. Our packets take the extra hop too.
    const DETOUR_BOTH_WAYS: Duration = Duration::from_millis(200);

    /// Time for which an SA stays at a sibling after a move. It doubles if the SA keeps moving.
    const HOLD_DOWN: Duration = Duration::from_secs(30);

    /// Longest time for which an SA stays at a sibling after a move. A route that flaps costs each
    /// SA four moves an hour.
    const MAX_HOLD_DOWN: Duration = Duration::from_secs(900);
}

/// A Child SA has no say if its last packet is this much older than that of another.
const RECENT: Duration = Duration::from_secs(10);

/// How the peer's packets for a Child SA arrive.
pub(super) struct ChildArrival {
    /// The time since the last packet.
    pub(super) silence: Duration,
    /// The other member through which all packets have come, and for how long.
    pub(super) detour: Option<(String, Duration)>,
}

/// A move that is due now or later, if nothing changes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) member: String,
    /// The time until the move is due.
    pub(super) wait: Duration,
    /// How long the SA stays after this move.
    pub(super) hold_down: Duration,
}

impl Decision {
    /// The move of a new SA that has carried nothing yet, and whose peer is known to arrive at a
    /// member.
    pub(super) fn at_once(member: String) -> Self {
        Self {
            member,
            wait: Duration::ZERO,
            hold_down: HOLD_DOWN,
        }
    }
}

/// Returns a move if all recently active Child SAs have a detour through the same member.
/// `last_move` has the time since the SA's last move, and the hold-down time of that move.
pub(super) fn decide(
    children: &[ChildArrival],
    has_return_path: bool,
    last_move: Option<(Duration, Duration)>,
) -> Option<Decision> {
    let latest = children.iter().min_by_key(|child| child.silence)?;
    let (member, _) = latest.detour.as_ref()?;
    let least = match has_return_path {
        true => DETOUR_BOTH_WAYS,
        false => DETOUR,
    };
    let (mut wait, hold_down) = match last_move {
        Some((ago, held)) if ago < held.saturating_mul(2) => {
            let doubled = held.saturating_mul(2).min(MAX_HOLD_DOWN);
            (held.saturating_sub(ago), doubled)
        }
        _ => (Duration::ZERO, HOLD_DOWN),
    };
    let is_active = |child: &&ChildArrival| child.silence <= latest.silence + RECENT;
    for child in children.iter().filter(is_active) {
        let (_, lasted) = child.detour.as_ref().filter(|(via, _)| via == member)?;
        wait = wait.max(least.saturating_sub(*lasted));
    }
    Some(Decision {
        member: member.clone(),
        wait,
        hold_down,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn child(silence: u64, detour: Option<(&str, u64)>) -> ChildArrival {
        ChildArrival {
            silence: Duration::from_secs(silence),
            detour: detour.map(|(member, lasted)| (member.into(), Duration::from_secs(lasted))),
        }
    }

    #[test]
    fn all_active_child_sas_must_have_the_same_detour_for_a_while() {
        let wait = |other, has_return_path| {
            let children = [child(0, Some(("m2", 5))), other];
            decide(&children, has_return_path, None).map(|d| d.wait.as_millis())
        };
        assert_eq!(wait(child(1, Some(("m2", 3))), false), Some(0));
        assert_eq!(wait(child(0, Some(("m2", 0))), false), Some(2000));
        assert_eq!(wait(child(0, Some(("m2", 0))), true), Some(200));
        assert_eq!(wait(child(1, Some(("m3", 5))), false), None);
        assert_eq!(wait(child(1, None), false), None);
        assert_eq!(wait(child(60, None), false), Some(0));
        assert_eq!(decide(&[], false, None), None);
    }

    #[test]
    fn an_sa_that_keeps_moving_stays_ever_longer() {
        let after = |ago, held| {
            let last = (Duration::from_secs(ago), Duration::from_secs(held));
            let decision = decide(&[child(0, Some(("m2", 5)))], false, Some(last)).unwrap();
            (decision.wait.as_secs(), decision.hold_down.as_secs())
        };
        assert_eq!(after(10, 30), (20, 60));
        assert_eq!(after(30, 30), (0, 60));
        assert_eq!(after(900, 900), (0, 900));
        assert_eq!(after(240, 120), (0, 30));
    }
}
