//! A change of the policy, as an entrance hands it to the door.

use evergate_config::PresentTables;
use evergate_ike::policy::Policy;
use std::{sync::Arc, time::Duration};

/// The way by which a change comes. It decides which entries count as named by the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A caller sets or deletes entries by their names.
    Edit,
    /// A caller adds a site or turns a feature on, which is meant to end no tunnel.
    Addition,
    /// A caller sends a document, which replaces whole tables.
    Document,
    /// A caller returns to an earlier version.
    Rollback,
    /// A member reads its own file again.
    Reload,
    /// A member starts with its own file. Nobody could consent to anything.
    Start,
    /// The cluster renews a certificate, or its controller disables a user.
    Upkeep,
}

impl Origin {
    /// Whether somebody waits for the change, and learns its effects.
    pub(crate) fn is_attended(self) -> bool {
        !matches!(self, Self::Start | Self::Upkeep)
    }
}

/// A change that somebody asks for.
#[derive(Clone, Debug)]
pub struct Change {
    /// The version that is to be replaced.
    pub version: u64,
    /// The policy of that version.
    pub before: Arc<Policy>,
    /// The tables that are replaced.
    pub tables: PresentTables,
    /// The new contents of these tables.
    pub given: Policy,
    /// The way by which the change comes.
    pub origin: Origin,
    /// The name that the history shows.
    pub author: String,
    /// Whether the change may end tunnels that it does not name.
    pub force: bool,
    /// The time after which the change is rolled back, unless it is confirmed.
    pub confirm_within: Option<Duration>,
    /// Why the member that takes the change runs no hook, if that is so.
    pub hook_refusal: Option<String>,
}

impl Change {
    /// A change of all tables, which is not forced and needs no confirmation.
    pub fn whole(
        (version, before): (u64, Arc<Policy>),
        given: Policy,
        origin: Origin,
        author: &str,
    ) -> Self {
        Self {
            version,
            before,
            tables: PresentTables::all(),
            given,
            origin,
            author: author.to_owned(),
            force: false,
            confirm_within: None,
            hook_refusal: None,
        }
    }

    /// Says why the change would not work, if `after` has a first hook that cannot run.
    pub(crate) fn idle_hook(&self, after: &Policy) -> Option<String> {
        let why = self.hook_refusal.as_ref()?;
        (after.has_hooks() && !self.before.has_hooks())
            .then(|| format!("the change adds a hook, and this member runs no hook: {why}"))
    }

    /// The policy after the change.
    pub fn resulting(&self) -> Policy {
        self.tables.merge(&self.given, &self.before)
    }
}
