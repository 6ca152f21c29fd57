//! The lifetimes of IKE SAs and Child SAs. The same rules hold for time, bytes and packets.

use crate::{exporter::Exporter, schema::unplaced, validator::Validator};
use std::time::Duration;
use toml::Spanned;

/// A time or an amount of traffic. Zero, the default, means no limit.
pub(super) trait Amount: Copy + Ord + Default {
    /// The word for "greater" in messages.
    const GREATER: &'static str;

    /// A tenth, rounded up to what a document can say.
    fn tenth(self) -> Self;
    fn plus(self, other: Self) -> Self;
    fn minus(self, other: Self) -> Self;
}

impl Amount for Duration {
    const GREATER: &'static str = "longer";

    fn tenth(self) -> Self {
        Self::from_millis(u64::try_from(self.as_millis().div_ceil(10)).unwrap_or(u64::MAX))
    }

    fn plus(self, other: Self) -> Self {
        self.saturating_add(other)
    }

    fn minus(self, other: Self) -> Self {
        self.saturating_sub(other)
    }
}

impl Amount for u64 {
    const GREATER: &'static str = "more";

    fn tenth(self) -> Self {
        self.div_ceil(10)
    }

    fn plus(self, other: Self) -> Self {
        self.saturating_add(other)
    }

    fn minus(self, other: Self) -> Self {
        self.saturating_sub(other)
    }
}

/// The default of a Child SA's hard limit.
fn default_life<T: Amount>(rekey: T) -> T {
    rekey.plus(rekey.tenth())
}

/// The default of a Child SA's jitter.
fn default_child_rand<T: Amount>(rekey: T, life: T) -> T {
    life.minus(rekey).min(rekey)
}

impl Validator<'_> {
    /// `over_UNIT` and `rand_UNIT` of an IKE SA. `due` is the greater of its limits for rekeying
    /// and for reauthentication.
    pub(super) fn ike_margins<T: Amount>(
        &mut self,
        unit: &str,
        due: T,
        over: Option<T>,
        rand: Option<Spanned<T>>,
    ) -> (T, T) {
        if let Some(rand) = rand.as_ref().filter(|rand| *rand.get_ref() > due) {
            let what = format!(
                "rand_{unit} is {} than rekey_{unit} and reauth_{unit}, expected less",
                T::GREATER
            );
            self.error(rand.span(), what);
        }
        let over = over.unwrap_or(due.tenth());
        (over, rand.map_or(over.min(due), Spanned::into_inner))
    }

    /// `life_UNIT` and `rand_UNIT` of a Child SA.
    pub(super) fn child_margins<T: Amount>(
        &mut self,
        unit: &str,
        rekey: T,
        life: Option<Spanned<T>>,
        rand: Option<Spanned<T>>,
    ) -> (T, T) {
        let is_too_early = |life: &T| *life != T::default() && *life <= rekey;
        if let Some(life) = life.as_ref().filter(|life| is_too_early(life.get_ref())) {
            let what = format!(
                "life_{unit} is not {} than rekey_{unit}, expected a margin for rekeying",
                T::GREATER
            );
            self.error(life.span(), what);
        }
        if let Some(rand) = rand.as_ref().filter(|rand| *rand.get_ref() > rekey) {
            let what = format!(
                "rand_{unit} is {} than rekey_{unit}, expected less",
                T::GREATER
            );
            self.error(rand.span(), what);
        }
        let life = life.map_or(default_life(rekey), Spanned::into_inner);
        let rand = rand.map_or(default_child_rand(rekey, life), Spanned::into_inner);
        (life, rand)
    }
}

impl Exporter<'_> {
    /// The inverse of [`Validator::ike_margins`].
    pub(super) fn ike_margins<T: Amount>(
        &self,
        due: T,
        over: T,
        rand: T,
    ) -> (Option<T>, Option<Spanned<T>>) {
        let rand = self.unless(rand, &over.min(due)).map(unplaced);
        (self.unless(over, &due.tenth()), rand)
    }

    /// The inverse of [`Validator::child_margins`].
    pub(super) fn child_margins<T: Amount>(
        &self,
        rekey: T,
        life: T,
        rand: T,
    ) -> (Option<Spanned<T>>, Option<Spanned<T>>) {
        let rand = self.unless(rand, &default_child_rand(rekey, life));
        (
            self.unless(life, &default_life(rekey)).map(unplaced),
            rand.map(unplaced),
        )
    }
}
