//! The program. All its code is in the library, so that nothing is compiled twice.

use std::process::ExitCode;

/// Long-running nodes that cache many small values fragment the system allocator and spend much time in it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    watertable::cli::main()
}
