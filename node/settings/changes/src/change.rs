//! A change of the policy, as an entrance hands it to the door.

use evergate_config::{Ambiguity, PolicyTable, PresentTables};
use evergate_ike::policy::Policy;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

listed! {
    /// The way by which a change comes. It decides which entries count as named by the change.
    pub enum Origin {
        /// A caller sets or deletes entries by their names.
        Edit,
        /// A caller adds a site or turns a feature on, which is meant to end no tunnel.
        Addition,
        /// A caller sends a document, which replaces whole tables.
        Document,
        /// A caller returns to an earlier version.
        Rollback,
        /// A caller changes a user that the API keeps beside the policy.
        User,
        /// The Kubernetes controller replaces the entries that the given policy lists as managed.
        Controller,
        /// A member reads its own file again.
        Reload,
        /// A member starts with its own file. Nobody could consent to anything.
        Start,
        /// The cluster renews a certificate.
        Upkeep,
    }
}

impl Origin {
    /// Whether somebody waits for the change, and learns its effects.
    pub(crate) fn is_attended(self) -> bool {
        !matches!(self, Self::Start | Self::Upkeep)
    }
}

/// Some entries, by their tables and names.
pub type Forced = BTreeSet<(PolicyTable, String)>;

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
    /// What a member's file has said beyond these contents. A caller's text is refused for it
    /// while it is parsed.
    pub ambiguities: Vec<Ambiguity>,
    /// The way by which the change comes.
    pub origin: Origin,
    /// The name of the caller.
    pub author: String,
    /// Whether the change may end tunnels that it does not name.
    pub force: bool,
    /// The same for single entries of the controller, whose change has many authors.
    pub forced: Forced,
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
            ambiguities: Vec::new(),
            origin,
            author: author.to_owned(),
            force: false,
            forced: Forced::new(),
            confirm_within: None,
            hook_refusal: None,
        }
    }

    /// The name that the history shows.
    pub(crate) fn signature(&self) -> String {
        match self.origin {
            Origin::Controller => format!("the Kubernetes controller ({})", self.author),
            _ => self.author.clone(),
        }
    }

    /// Whether a trial of the present version goes on after the change.
    pub(crate) fn keeps_trial(&self) -> bool {
        self.origin == Origin::Controller && !self.before.managed.is_empty()
    }

    /// The policy with the given tables, whoever owns their entries.
    pub fn merged(&self) -> Policy {
        self.tables.merge(&self.given, &self.before)
    }
}
