//! The locks of the standard library, without poisoning.
//!
//! A panic in one thread must not spread to all other users of a lock. Code that holds a lock
//! therefore keeps its data consistent wherever it can panic.
//!
//! `parking_lot` has the same interface, but keeps the waiters of all locks in one table that is
//! hashed by address. Real-time threads would share the table's locks with threads of low priority,
//! and a simulated run would depend on addresses and not only on its seed.

#![cfg_attr(test, allow(clippy::disallowed_methods))]
#![allow(clippy::disallowed_types, reason = "this crate wraps them")]

pub use std::sync::{MutexGuard, RwLockReadGuard, RwLockWriteGuard};

use std::{
    sync::{self, PoisonError, WaitTimeoutResult},
    time::Duration,
};

/// A mutual exclusion lock.
#[derive(Debug, Default)]
pub struct Mutex<T>(sync::Mutex<T>);

impl<T> Mutex<T> {
    /// Creates an unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self(sync::Mutex::new(value))
    }

    /// Blocks until the calling thread holds the lock.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A lock for many readers or one writer.
#[derive(Debug, Default)]
pub struct RwLock<T>(sync::RwLock<T>);

impl<T> RwLock<T> {
    /// Creates an unlocked lock.
    pub const fn new(value: T) -> Self {
        Self(sync::RwLock::new(value))
    }

    /// Blocks until the calling thread has shared access.
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks until the calling thread has exclusive access.
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Exclusive access, unless the calling thread would have to wait.
    pub fn try_write(&self) -> Option<RwLockWriteGuard<'_, T>> {
        match self.0.try_write() {
            Ok(guard) => Some(guard),
            Err(sync::TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(sync::TryLockError::WouldBlock) => None,
        }
    }
}

/// A condition variable for a [`Mutex`]. Waits may end without a notification.
#[derive(Debug, Default)]
pub struct Condvar(sync::Condvar);

impl Condvar {
    /// Creates a condition variable without waiters.
    pub const fn new() -> Self {
        Self(sync::Condvar::new())
    }

    /// Wakes one waiting thread.
    pub fn notify_one(&self) {
        self.0.notify_one();
    }

    /// Wakes all waiting threads.
    pub fn notify_all(&self) {
        self.0.notify_all();
    }

    /// Releases the lock until a notification arrives.
    pub fn wait<'a, T>(&self, guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
        self.0.wait(guard).unwrap_or_else(PoisonError::into_inner)
    }

    /// Releases the lock until a notification arrives, for at most `limit`.
    pub fn wait_timeout<'a, T>(
        &self,
        guard: MutexGuard<'a, T>,
        limit: Duration,
    ) -> (MutexGuard<'a, T>, WaitTimeoutResult) {
        let waited = self.0.wait_timeout(guard, limit);
        waited.unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for notifications while `condition` is true, for at most `limit` in total.
    pub fn wait_timeout_while<'a, T>(
        &self,
        guard: MutexGuard<'a, T>,
        limit: Duration,
        condition: impl FnMut(&mut T) -> bool,
    ) -> (MutexGuard<'a, T>, WaitTimeoutResult) {
        let waited = self.0.wait_timeout_while(guard, limit, condition);
        waited.unwrap_or_else(PoisonError::into_inner)
    }
}

/// Declares that a struct is `Send` and `Sync`, and checks that for each field. All fields must be
/// listed.
///
/// Without it, the compiler walks through all types that the struct reaches, once for each future
/// that refers to it. For the views of a member, those are nearly all types of the program.
#[macro_export]
macro_rules! send_and_sync {
    ($name:ident { $($field:ident),+ $(,)? }) => {
        // SAFETY: every field is `Send` and `Sync`, or the constant below would not compile.
        #[allow(unsafe_code)]
        unsafe impl Send for $name {}
        #[allow(unsafe_code)]
        unsafe impl Sync for $name {}

        const _: fn($name) -> Box<dyn Send + Sync> = |$name { $($field),+ }| Box::new(($($field,)+));
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;

    #[test]
    fn locks_stay_usable_after_their_holder_has_panicked() {
        let mutex = Mutex::new(1);
        let shared = RwLock::new(2);
        let holder = || {
            let _held = (mutex.lock(), shared.write());
            panic!("while both locks are held");
        };
        assert!(thread::scope(|scope| scope.spawn(holder).join()).is_err());
        assert_eq!((*mutex.lock(), *shared.read()), (1, 2));
    }
}
