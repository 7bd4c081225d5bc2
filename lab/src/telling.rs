//! Progress output of `up` and `down`: one line per step, with the time since the start.

use std::time::Instant;

#[derive(Clone, Copy)]
pub struct Telling {
    began: Instant,
}

impl Telling {
    pub fn begin() -> Self {
        Self { began: Instant::now() }
    }

    /// Prints a step on the error stream, so that a program can read the result from standard output.
    pub fn step(&self, what: &str) {
        eprintln!("{:7.1} s  {what}", self.began.elapsed().as_secs_f64());
    }
}
