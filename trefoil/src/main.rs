//! `trefoil`: the program that a person runs. Tests can link everything it does: see the library.

use std::process::ExitCode;

/// mimalloc suits a controller, which makes thousands of small allocations and frees them on other threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    trefoil::main(std::env::args_os())
}
