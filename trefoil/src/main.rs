//! `trefoil`: the program that a person runs. Tests can link everything it does: see the library.

use std::process::ExitCode;

/// mimalloc suits a controller: it takes thousands of small pieces, and other threads than took them give them back.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    trefoil::main(std::env::args_os())
}
