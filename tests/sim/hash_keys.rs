//! Makes the hash keys of the standard library, and what tokio derives from them, depend only on a seed. A program that
//! includes this file has no other random numbers from the system.

use std::{
    cell::Cell,
    ffi::{c_uint, c_void},
};

use raftmq_tests::sim::random::Random;

thread_local! {
    /// The seed of this thread. It counts if it is set before the thread's first hash map is made.
    pub(crate) static SEED: Cell<u64> = const { Cell::new(0) };
}

/// Replaces the C library's function.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[allow(unsafe_code, reason = "it takes the place of a C function")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, _flags: c_uint) -> isize {
    let mut random = Random::new(SEED.get());
    for at in 0..length {
        // SAFETY: the caller owns `length` bytes at `buffer`.
        unsafe { buffer.cast::<u8>().add(at).write(random.number() as u8) };
    }
    SEED.set(random.number());
    length as isize
}
