//! An implementation-independent view of a gateway's SAs.

use crate::Result;
use crate::invariant::Invariant;
pub use evergate_observer::sa::{ChildSa, IkeSa};
use std::collections::BTreeSet;

/// A gateway that a drill can drive.
pub trait Endpoint {
    /// All IKE SAs.
    fn sas(&self) -> Result<Vec<IkeSa>>;
    /// Starts a child and waits for it.
    fn initiate(&self, connection: &str, child: &str) -> Result<()>;
    /// Rekeys the Child SA of that name.
    fn rekey_child(&self, child: &str) -> Result<()>;
    /// Rekeys the IKE SA of that connection.
    fn rekey_ike(&self, connection: &str) -> Result<()>;
    /// Deletes the IKE SA of that connection.
    fn terminate(&self, connection: &str) -> Result<()>;
    /// Deletes the Child SA of that name.
    fn terminate_child(&self, child: &str) -> Result<()>;
}

/// SPIs as a set, from the view of the gateway that listed them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Spis {
    /// (initiator, responder) of the established IKE SAs.
    pub ike: BTreeSet<(u64, u64)>,
    /// (in, out) of the installed Child SAs.
    pub child: BTreeSet<(u32, u32)>,
}

impl Spis {
    /// The live SPIs of a listing.
    #[must_use]
    pub fn of(sas: &[IkeSa]) -> Self {
        let live = || sas.iter().filter(|sa| sa.established);
        Self {
            ike: live().map(|sa| sa.spis).collect(),
            child: live()
                .flat_map(|sa| &sa.children)
                .filter(|child| child.installed)
                .map(|child| (child.spi_in, child.spi_out))
                .collect(),
        }
    }

    /// Fails without retry unless the SAs equal `before`, with none lost or re-established.
    ///
    /// # Errors
    /// If they differ. The error lists the current SAs.
    pub fn are_still(&self, before: &Self) -> Result<()> {
        Invariant::Sas.kept(
            self == before,
            format_args!("{self:x?} instead of {before:x?}"),
        )
    }

    /// The SAs that are in both.
    #[must_use]
    pub(crate) fn common(&self, other: &Self) -> Self {
        Self {
            ike: &self.ike & &other.ike,
            child: &self.child & &other.child,
        }
    }

    /// Evaluates a wait for these SAs. `now` returns those that both sides have at the end. A
    /// timeout means either a slow machine or a lost SA, and the latter is final.
    pub(crate) fn awaited(
        &self,
        outcome: Result<Self>,
        now: impl FnOnce() -> Result<Self>,
    ) -> Result<()> {
        let late = match outcome {
            Ok(agreed) => return agreed.are_still(self),
            Err(late) => late,
        };
        let now = now()?;
        let all = self.ike.is_subset(&now.ike) && self.child.is_subset(&now.child);
        if all { Err(late) } else { now.are_still(self) }
    }

    /// These IKE SAs alone.
    #[must_use]
    pub fn ike_only(&self) -> Self {
        Self {
            ike: self.ike.clone(),
            child: BTreeSet::new(),
        }
    }

    /// The same SPIs from the view of the other side.
    #[must_use]
    pub fn mirrored(&self) -> Self {
        Self {
            ike: self.ike.clone(),
            child: self.child.iter().map(|&(a, b)| (b, a)).collect(),
        }
    }
}
