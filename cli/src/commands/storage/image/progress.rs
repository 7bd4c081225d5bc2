//! Shows how far an import is: as a bar for people, or as lines of JSON for a controller that runs the import.

use std::cell::Cell;

use indicatif::{ProgressBar, ProgressStyle};

use crate::{image_file::Step, output, wait::LOOK_EVERY};

pub struct Progress {
    /// `None`: lines are written.
    bar: Option<ProgressBar>,
    /// The last step, and its percentage if it has one.
    last: Cell<(&'static str, Option<u64>)>,
}

impl Progress {
    pub fn bar() -> Self {
        let bar = ProgressBar::new_spinner();
        bar.enable_steady_tick(LOOK_EVERY);
        Self { bar: Some(bar), last: Cell::default() }
    }

    pub fn lines() -> Self {
        Self { bar: None, last: Cell::default() }
    }

    pub fn show(&self, Step { what, done_bytes, total_bytes }: Step) {
        let percent = total_bytes.and_then(|total| (done_bytes.min(total) * 100).checked_div(total));
        let last = self.last.replace((what, percent));
        let Some(bar) = &self.bar else {
            if last != (what, percent) {
                let line = serde_json::json!({ "step": what, "percent": percent.unwrap_or(0) });
                // The import goes on when nobody reads its progress.
                let _ = output::write(format!("{line}\n").as_bytes());
            }
            return;
        };
        if last.0 != what || last.1.is_some() != percent.is_some() {
            bar.set_style(match total_bytes {
                Some(_) => super::progress_bar(0).style(),
                None => ProgressStyle::default_spinner(),
            });
            bar.set_length(total_bytes.unwrap_or(0));
            bar.reset();
        }
        bar.set_position(done_bytes);
        match total_bytes.is_none() && done_bytes > 0 {
            true => bar.set_message(format!("{what} {}", api::size_text(done_bytes))),
            false => bar.set_message(what),
        }
    }

    /// Writes a warning above the bar.
    pub fn warn(&self, text: &str) {
        let write = || eprintln!("warning: {}", output::printable(text));
        self.bar.as_ref().map_or_else(write, |bar| bar.suspend(write));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.iter().for_each(ProgressBar::finish_and_clear);
    }
}
