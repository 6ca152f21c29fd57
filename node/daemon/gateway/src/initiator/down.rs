//! Child SAs that are configured to be up but are down.

use evergate_sync::Mutex;
use std::{collections::BTreeMap, fmt::Display, time::Instant};

/// The names of a connection and one of its children.
pub type Target = (String, String);

/// The missing Child SAs, for reporting to operators. Only configured children are tracked, which
/// bounds the size.
#[derive(Debug, Default)]
pub struct DownChildren(Mutex<BTreeMap<Target, DownChild>>);

/// A Child SA that should be up but is down.
#[derive(Clone, Debug)]
pub struct DownChild {
    /// The connection and child.
    pub target: Target,
    /// The time this process first saw it down.
    pub since: Instant,
    /// The reason why the last attempt failed.
    pub why: Option<String>,
    /// The retry status.
    pub retries: Retries,
}

/// The attempts to bring up a Child SA.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retries {
    /// Attempts since the Child SA was last up.
    pub made: u32,
    /// The earliest time of the next attempt.
    pub next: Option<Instant>,
    /// Whether `keyingtries` are used up.
    pub gave_up: bool,
}

impl DownChildren {
    /// Records that a child is missing after these attempts, or with `None` that it is not.
    pub(crate) fn set(&self, target: &Target, retries: Option<Retries>) {
        let mut lacking = self.0.lock();
        let Some(retries) = retries else {
            lacking.remove(target);
            return;
        };
        let lack = lacking.entry(target.clone()).or_insert_with(|| DownChild {
            target: target.clone(),
            since: Instant::now(),
            why: None,
            retries,
        });
        lack.retries = retries;
    }

    /// Records why a connection attempt failed.
    pub(crate) fn failed(&self, connection: &str, why: &dyn Display) {
        let mut lacking = self.0.lock();
        let first = (connection.to_owned(), String::new());
        let of_it = lacking.range_mut(first..);
        for (_, lack) in of_it.take_while(|((name, _), _)| name == connection) {
            lack.why = Some(why.to_string());
        }
    }

    /// Returns all missing Child SAs.
    pub fn all(&self) -> Vec<DownChild> {
        self.0.lock().values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_wanted_and_not_up_is_known_with_the_reason() {
        let lacking = DownChildren::default();
        let target = |connection: &str, child: &str| (connection.to_owned(), child.to_owned());
        let all = ["a", "b", "ba"].map(|c| target(c, "x"));
        let retries = Some(Retries::default());
        all.iter().for_each(|target| lacking.set(target, retries));
        lacking.failed("b", &"no");
        lacking.set(&target("b", "x"), retries);
        lacking.set(&target("b", "y"), retries);
        lacking.set(&target("a", "x"), None);
        let said: Vec<_> = lacking
            .all()
            .into_iter()
            .map(|l| (l.target, l.why))
            .collect();
        let no = Some("no".to_owned());
        assert_eq!(
            said,
            [
                (target("b", "x"), no),
                (target("b", "y"), None),
                (target("ba", "x"), None)
            ]
        );
    }
}
