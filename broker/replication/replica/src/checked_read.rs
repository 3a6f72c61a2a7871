//! A read guard for tests, which panics if its thread already reads through the same lock.
//!
//! A waiting writer keeps new readers out. So a thread that takes a second read guard waits for the writer, which waits
//! for the first guard. That deadlock needs a write at just that moment; this check needs only that the code runs.

use std::{cell::Cell, ops::Deref, panic::Location, ptr};

use parking_lot::{RwLock, RwLockReadGuard};

thread_local! {
    /// The address of the lock that this thread holds, and where it was taken.
    static HELD: Cell<Option<(usize, &'static Location<'static>)>> = const { Cell::new(None) };
}

/// Read access to what a lock protects.
#[derive(Debug)]
pub struct CheckedRead<'a, T> {
    guard: RwLockReadGuard<'a, T>,
    /// False if the thread held another lock before, as when a test compares two nodes.
    is_outermost: bool,
}

impl<'a, T> CheckedRead<'a, T> {
    #[track_caller]
    pub(crate) fn new(lock: &'a RwLock<T>) -> Self {
        let (address, held) = (ptr::from_ref(lock).addr(), HELD.get());
        match held {
            Some((other, first)) => assert!(
                other != address,
                "this thread has held the lock since {first}, so reading it again can deadlock"
            ),
            None => HELD.set(Some((address, Location::caller()))),
        }
        Self {
            guard: lock.read(),
            is_outermost: held.is_none(),
        }
    }
}

/// Panics if this thread holds a guard.
#[track_caller]
pub(crate) fn assert_none_held() {
    let first = HELD.get().map(|(_, first)| first);
    assert!(
        first.is_none(),
        "this thread holds a lock that must be taken later: {first:?}"
    );
}

impl<T> Deref for CheckedRead<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.guard
    }
}

impl<T> Drop for CheckedRead<'_, T> {
    fn drop(&mut self) {
        if self.is_outermost {
            HELD.set(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(
        expected = "has held the lock since broker/replication/replica/src/checked_read.rs"
    )]
    fn a_second_guard_of_one_lock_names_the_first() {
        let lock = RwLock::new(1);
        let _both = (CheckedRead::new(&lock), CheckedRead::new(&lock));
    }

    #[test]
    #[should_panic(expected = "must be taken later")]
    fn a_lock_that_comes_first_is_refused_under_a_guard() {
        let lock = RwLock::new(1);
        let _guard = CheckedRead::new(&lock);
        assert_none_held();
    }

    #[test]
    fn a_lock_may_be_read_in_turns_and_beside_another() {
        let (one, other) = (RwLock::new(1), RwLock::new(2));
        for _ in 0..2 {
            assert_eq!(*CheckedRead::new(&one) + *CheckedRead::new(&other), 3);
            assert_none_held();
        }
    }
}
