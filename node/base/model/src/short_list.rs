//! A list that nearly always has one item.

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{SeqAccess, Visitor},
};
use std::{
    fmt,
    hash::{Hash, Hasher},
    marker::PhantomData,
    mem,
    ops::{Deref, DerefMut},
    slice, vec,
};

/// A list that holds a single item in place, and more items in an allocation of their exact size.
/// It is compared, hashed and serialized like a `Vec`.
///
/// Unlike a `SmallVec` it stores no capacity, so it is no larger than an item such as a traffic
/// selector. In return, each change to a longer list may reallocate.
#[derive(Clone)]
pub struct ShortList<T>(Items<T>);

#[derive(Clone)]
enum Items<T> {
    One(T),
    /// No item, or several.
    Other(Box<[T]>),
}

impl<T> ShortList<T> {
    /// Appends an item.
    pub fn push(&mut self, item: T) {
        self.insert(self.len(), item);
    }

    /// Inserts an item at `index`.
    ///
    /// # Panics
    ///
    /// If `index` is greater than the length.
    pub fn insert(&mut self, index: usize, item: T) {
        if self.is_empty() && index == 0 {
            self.0 = Items::One(item);
        } else {
            self.edit(|items| items.insert(index, item));
        }
    }

    /// Removes and returns the first item.
    pub fn pop_front(&mut self) -> Option<T> {
        match mem::take(self).0 {
            Items::One(item) => Some(item),
            Items::Other(items) => {
                let mut items = items.into_vec().into_iter();
                let first = items.next();
                *self = items.collect();
                first
            }
        }
    }

    /// Removes and returns the last item.
    pub fn pop(&mut self) -> Option<T> {
        self.edit(Vec::pop)
    }

    /// Keeps the items for which `keep` returns true. `keep` may change them.
    pub fn retain(&mut self, mut keep: impl FnMut(&mut T) -> bool) {
        let Items::One(item) = &mut self.0 else {
            return self.edit(|items| items.retain_mut(keep));
        };
        if !keep(item) {
            self.clear();
        }
    }

    /// Removes all items.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    fn edit<R>(&mut self, change: impl FnOnce(&mut Vec<T>) -> R) -> R {
        let mut items = mem::take(self).into_vec();
        let result = change(&mut items);
        *self = items.into();
        result
    }

    fn into_vec(self) -> Vec<T> {
        match self.0 {
            Items::One(item) => vec![item],
            Items::Other(items) => items.into_vec(),
        }
    }
}

impl<T> Default for ShortList<T> {
    fn default() -> Self {
        Self(Items::Other(Box::default()))
    }
}

impl<T> Deref for ShortList<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        match &self.0 {
            Items::One(item) => slice::from_ref(item),
            Items::Other(items) => items,
        }
    }
}

impl<T> DerefMut for ShortList<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        match &mut self.0 {
            Items::One(item) => slice::from_mut(item),
            Items::Other(items) => items,
        }
    }
}

impl<T> From<Vec<T>> for ShortList<T> {
    fn from(items: Vec<T>) -> Self {
        Self(match <[T; 1]>::try_from(items) {
            Ok([item]) => Items::One(item),
            Err(items) => Items::Other(items.into_boxed_slice()),
        })
    }
}

impl<T> FromIterator<T> for ShortList<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut items = items.into_iter().fuse();
        match (items.next(), items.next()) {
            (None, _) => Self::default(),
            (Some(item), None) => Self(Items::One(item)),
            (Some(first), Some(second)) => Self(Items::Other(
                [first, second].into_iter().chain(items).collect(),
            )),
        }
    }
}

impl<T> IntoIterator for ShortList<T> {
    type Item = T;
    type IntoIter = vec::IntoIter<T>;

    fn into_iter(self) -> Self::IntoIter {
        self.into_vec().into_iter()
    }
}

impl<'a, T> IntoIterator for &'a ShortList<T> {
    type Item = &'a T;
    type IntoIter = slice::Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<T: PartialEq> PartialEq for ShortList<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<T: Eq> Eq for ShortList<T> {}

impl<T: PartialEq> PartialEq<&[T]> for ShortList<T> {
    fn eq(&self, other: &&[T]) -> bool {
        **self == **other
    }
}

impl<T: PartialEq, const N: usize> PartialEq<[T; N]> for ShortList<T> {
    fn eq(&self, other: &[T; N]) -> bool {
        **self == *other
    }
}

impl<T: Hash> Hash for ShortList<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl<T: fmt::Debug> fmt::Debug for ShortList<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self).finish()
    }
}

impl<T: Serialize> Serialize for ShortList<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for ShortList<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(ListVisitor(PhantomData))
    }
}

struct ListVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ListVisitor<T> {
    type Value = ShortList<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| items.next_element::<T>().transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::selector::TrafficSelector;
    use proptest::prelude::*;

    #[test]
    fn a_list_of_selectors_is_as_small_as_one() {
        let size = size_of::<ShortList<TrafficSelector>>();
        assert_eq!(size, size_of::<TrafficSelector>());
    }

    proptest! {
        #[test]
        fn it_is_changed_and_encoded_like_a_vec(
            steps in prop::collection::vec((0..5u8, 0..4u16), 0..24),
        ) {
            let mut list = ShortList::<u16>::default();
            let mut plain = Vec::<u16>::new();
            for (step, n) in steps {
                match step {
                    0 => {
                        list.push(n);
                        plain.push(n);
                    }
                    1 => {
                        list.insert(0, n);
                        plain.insert(0, n);
                    }
                    2 => {
                        list.retain(|item| *item != n);
                        plain.retain(|item| *item != n);
                    }
                    3 => assert_eq!(list.pop(), plain.pop()),
                    _ => assert_eq!(list.pop_front(), (!plain.is_empty()).then(|| plain.remove(0))),
                }
                assert_eq!(matches!(list.0, Items::One(_)), plain.len() == 1);
                let bytes = postcard::to_vec(&list).unwrap();
                assert_eq!(bytes, postcard::to_vec(&plain).unwrap());
                assert_eq!(postcard::from_bytes::<ShortList<u16>>(&bytes).unwrap(), list);
            }
        }
    }
}
