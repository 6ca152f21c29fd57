//! Lists that many connections have in common, such as proposals and certificates.

use super::IndexKey;
use crate::encoding::encode;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    fmt, ops, slice,
    sync::{Arc, Mutex, PoisonError, Weak},
};

/// The lists of this process. Only their memory depends on this table, and no result does.
static TABLE: Mutex<Table> = Mutex::new(Table {
    lists: BTreeMap::new(),
    in_use: 0,
});

struct Table {
    lists: BTreeMap<(TypeId, IndexKey), Weak<dyn Any + Send + Sync>>,
    /// The number of lists after the unused ones were last removed.
    in_use: usize,
}

/// A list that is in memory once, however many equal ones are parsed or decoded. It behaves, and is
/// encoded, like a [`Vec`]; a change makes a copy.
#[derive(Clone, PartialEq, Eq)]
pub struct Interned<T>(Arc<Vec<T>>);

/// An item of an [`Interned`] list.
pub trait Internable: Serialize + Eq + Send + Sync + 'static {}

impl<T: Serialize + Eq + Send + Sync + 'static> Internable for T {}

impl<T: Internable> From<Vec<T>> for Interned<T> {
    fn from(mut items: Vec<T>) -> Self {
        let key = (TypeId::of::<T>(), IndexKey::of(&&encode(&items)[..]));
        let mut table = TABLE.lock().unwrap_or_else(PoisonError::into_inner);
        let known = table.lists.get(&key).and_then(Weak::upgrade);
        let known = known.and_then(|list| list.downcast::<Vec<T>>().ok());
        if let Some(list) = known.filter(|list| **list == items) {
            return Self(list);
        }
        if table.lists.len() > 2 * table.in_use {
            table.lists.retain(|_, list| list.strong_count() > 0);
            table.in_use = table.lists.len();
        }
        items.shrink_to_fit();
        let list = Arc::new(items);
        table.lists.insert(key, Arc::<Vec<T>>::downgrade(&list));
        Self(list)
    }
}

impl<T: Internable> FromIterator<T> for Interned<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Vec::from_iter(items).into()
    }
}

impl<T: Internable> Default for Interned<T> {
    fn default() -> Self {
        Vec::new().into()
    }
}

impl<T> ops::Deref for Interned<T> {
    type Target = Vec<T>;

    fn deref(&self) -> &Vec<T> {
        &self.0
    }
}

impl<T: Clone> ops::DerefMut for Interned<T> {
    fn deref_mut(&mut self) -> &mut Vec<T> {
        Arc::make_mut(&mut self.0)
    }
}

impl<'a, T> IntoIterator for &'a Interned<T> {
    type Item = &'a T;
    type IntoIter = slice::Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, T: Clone> IntoIterator for &'a mut Interned<T> {
    type Item = &'a mut T;
    type IntoIter = slice::IterMut<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}

impl<T: fmt::Debug> fmt::Debug for Interned<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T: Serialize> Serialize for Interned<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(to)
    }
}

impl<'de, T: Internable + Deserialize<'de>> Deserialize<'de> for Interned<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Vec::deserialize(from).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_lists_are_one_until_one_of_them_changes() {
        let first = Interned::from(vec![1u16, 2]);
        let mut decoded: Interned<u16> = postcard::from_bytes(&encode(&vec![1u16, 2])).unwrap();
        assert!(Arc::ptr_eq(&first.0, &decoded.0));
        decoded.push(3);
        assert_eq!((&first[..], &decoded[..]), (&[1, 2][..], &[1, 2, 3][..]));
        assert!(Arc::ptr_eq(&first.0, &Interned::from(vec![1, 2]).0));
    }

    #[test]
    fn lists_that_are_no_longer_used_are_forgotten() {
        (0..100_000u64).for_each(|n| drop(Interned::from(vec![n])));
        assert!(TABLE.lock().unwrap().lists.len() < 10_000);
    }
}
