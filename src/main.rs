//! The `ferry` binary: parses the arguments, runs the command, exits with its code.

use mimalloc::MiMalloc;

/// All calls of a batch are freed at once, which costs the system's allocator more CPU: see
/// `docs/dev/decisions/0009-allocator.md`.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> std::process::ExitCode {
    ferry::cli::main()
}
