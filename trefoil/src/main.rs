//! The entry point of `trefoil`. All its code is in the library, so that tests can link it.

use std::process::ExitCode;

/// mimalloc suits a controller, which makes thousands of small allocations and frees them on other threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    trefoil::main(std::env::args_os())
}
