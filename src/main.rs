//! The `ferry` binary. It sets the allocator, and leaves everything else to `ferry::cli`.

use mimalloc::MiMalloc;

/// A batch frees all its calls at once, which costs less CPU with mimalloc than with the system's
/// allocator. See `docs/dev/decisions/0009-allocator.md`.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> std::process::ExitCode {
    ferry::internal::main()
}
