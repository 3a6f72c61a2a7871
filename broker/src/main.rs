//! The `raftmq` binary. All of its code is in the library.

use std::process::ExitCode;

use tikv_jemallocator::Jemalloc;

/// Returns memory to the system after a burst of clients; `broker/docs/internals/benchmarks.md` compares allocators.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    // Cargo ignores `panic = "abort"` for what it builds with tests, and tokio would catch a panic as the end of a task.
    if cfg!(panic = "unwind") {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            report(panic);
            std::process::abort();
        }));
    }
    raftmq::cli::main()
}
