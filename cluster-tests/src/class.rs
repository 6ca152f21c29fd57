//! The class of a drill: in which tier, beside what else and under which kernel it runs.
//!
//! A drill declares its class in its attribute, with the names of the methods of [`Class`]:
//!
//! ```text
//! #[drill]                       // in CI, beside many others, under this machine's kernel
//! #[drill(quick)]                // also in `cluster-tests/run quick`
//! #[drill(everything, guest)]    // only in `cluster-tests/run everything`, in the guest
//! ```

use crate::invariant::Invariant;
use serde::{Deserialize, Serialize};

/// The tiers of `cluster-tests/run`. Each runs its own drills and those of the tiers before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Tier {
    /// `cluster-tests/run quick`.
    Quick,
    /// `cluster-tests/run`, which CI runs.
    #[default]
    Ci,
    /// `cluster-tests/run everything`.
    Everything,
}

/// What a drill needs of the CPUs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Timing {
    /// Its members have long leases, so it runs beside many other drills.
    #[default]
    Patient,
    /// It waits for long timeouts and hardly uses a CPU, so it takes no other drill's place.
    Idle,
    /// Its members have the default leases. One such drill runs for each CPU, beside tasks of low
    /// priority only.
    Timed,
}

/// The kernel under which a drill runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kernel {
    /// That of this machine.
    #[default]
    Host,
    /// That of Debian 12, in the guest. It has ESP, VLANs and bonds.
    Guest,
    /// That of `cluster-tests/scripts/newer-kernel`, in the guest.
    NewerGuest,
}

/// A fault that a drill must find.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plant {
    /// The bug in the member, as `EVERGATE_PLANT` names it. `None` if the drill makes the fault
    /// itself, and so never passes.
    pub bug: Option<String>,
    /// The [name](Invariant::name) of the invariant that the drill must report as broken.
    pub breaks: String,
}

/// All that the runner knows of a drill besides its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Class {
    /// The first tier that runs it.
    pub tier: Tier,
    /// What it needs of the CPUs.
    pub timing: Timing,
    /// The kernel under which it runs.
    pub kernel: Kernel,
    /// See [`Self::long`].
    pub is_long: bool,
    /// See [`Self::key_log`].
    pub has_key_log: bool,
    /// A fault that it must find.
    pub plant: Option<Plant>,
}

impl Class {
    /// It is one of the few drills of [`Tier::Quick`], which together touch every part.
    #[must_use]
    pub fn quick(mut self) -> Self {
        self.tier = Tier::Quick;
        self
    }

    /// It runs only in [`Tier::Everything`]. A shorter test must show its behaviour in CI.
    #[must_use]
    pub fn everything(mut self) -> Self {
        self.tier = Tier::Everything;
        self
    }

    /// See [`Timing::Timed`].
    #[must_use]
    pub fn timed(mut self) -> Self {
        self.timing = Timing::Timed;
        self
    }

    /// See [`Timing::Idle`].
    #[must_use]
    pub fn idle(mut self) -> Self {
        self.timing = Timing::Idle;
        self
    }

    /// It takes most of a minute or more, and starts early so as not to delay the end of the run.
    #[must_use]
    pub fn long(mut self) -> Self {
        self.is_long = true;
        self
    }

    /// See [`Kernel::Guest`].
    #[must_use]
    pub fn guest(mut self) -> Self {
        self.kernel = Kernel::Guest;
        self
    }

    /// See [`Kernel::NewerGuest`].
    #[must_use]
    pub fn newer_guest(mut self) -> Self {
        self.kernel = Kernel::NewerGuest;
        self
    }

    /// It reads the [key log](crate::member::Member::key_log), so its members never run the
    /// production binary.
    #[must_use]
    pub fn key_log(mut self) -> Self {
        self.has_key_log = true;
        self
    }

    /// It runs a second time with this bug planted in its members, and must then report that
    /// `invariant` is broken.
    #[must_use]
    pub fn finds(mut self, bug: &str, invariant: Invariant) -> Self {
        self.plant = Some(Plant {
            bug: Some(bug.to_owned()),
            breaks: invariant.name().to_owned(),
        });
        self
    }

    /// It breaks `invariant` itself, and must report that.
    #[must_use]
    pub fn breaks(mut self, invariant: Invariant) -> Self {
        self.plant = Some(Plant {
            bug: None,
            breaks: invariant.name().to_owned(),
        });
        self
    }

    /// Whether the drill passes if nothing is wrong.
    #[must_use]
    pub fn can_pass(&self) -> bool {
        self.plant.as_ref().is_none_or(|plant| plant.bug.is_some())
    }
}
