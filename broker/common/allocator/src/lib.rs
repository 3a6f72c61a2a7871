//! Makes jemalloc the allocator of the program that links this crate.
//!
//! Every allocation passes through functions that the compiler generates here. They are optimised because this is a crate
//! of its own; that of the program is not.

use tikv_jemallocator::Jemalloc;

/// Returns memory to the system after a burst of clients; `broker/docs/internals/benchmarks.md` compares allocators.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;
