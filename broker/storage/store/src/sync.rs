//! Synchronisation primitives: those of the standard library, or those of shuttle in `interleavings_tests.rs`. Shuttle
//! chooses which thread continues at each use, and so tests many interleavings.

#[cfg(not(all(test, feature = "interleavings")))]
pub(crate) use std::sync::{
    Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, atomic,
};

#[cfg(all(test, feature = "interleavings"))]
pub(crate) use shuttle::sync::{
    Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, atomic,
};
