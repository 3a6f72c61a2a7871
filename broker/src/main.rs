//! The `raftmq` binary. All of its code is in the library.

use std::process::ExitCode;

use raftmq_allocator as _;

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
