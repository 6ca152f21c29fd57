//! Parts of an SA's runtime state that take memory only while they are in use.

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
};

/// Frees the root node of an empty map, which has room for eleven entries.
pub(super) fn free_if_empty<K, V>(map: &mut BTreeMap<K, V>) {
    if map.is_empty() {
        *map = BTreeMap::new();
    }
}

/// A type whose default value can be read without an allocation.
pub(super) trait SharedDefault: Default + PartialEq + 'static {
    /// The default value.
    fn shared() -> &'static Self;
}

/// Implements [`SharedDefault`] for each type.
macro_rules! shared_default {
    ($($type:ty),*) => {$(
        impl $crate::sa::sparse::SharedDefault for $type {
            fn shared() -> &'static Self {
                static DEFAULT: ::std::sync::LazyLock<$type> =
                    ::std::sync::LazyLock::new(Default::default);
                &DEFAULT
            }
        }
    )*};
}
pub(super) use shared_default;

/// A value that nearly always equals its default, and then takes only a pointer. Mutable access
/// allocates the value, and [`Self::shrink`] frees it again.
#[derive(Debug, Default)]
pub(super) struct Sparse<T>(Option<Box<T>>);

impl<T: SharedDefault> Sparse<T> {
    /// Frees the value if it equals the default.
    pub(super) fn shrink(&mut self) {
        self.0.take_if(|value| **value == *T::shared());
    }
}

impl<T: SharedDefault> Deref for Sparse<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::shared())
    }
}

impl<T: SharedDefault> DerefMut for Sparse<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    shared_default!(Vec<u8>);

    #[test]
    fn only_a_value_that_differs_from_the_default_is_kept() {
        let mut sparse = Sparse::<Vec<u8>>::default();
        assert!(sparse.is_empty() && sparse.0.is_none());
        sparse.push(7);
        sparse.shrink();
        assert_eq!(sparse.pop(), Some(7));
        sparse.shrink();
        assert!(sparse.0.is_none());
    }
}
