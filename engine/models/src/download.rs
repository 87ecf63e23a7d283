//! Shows a download on standard error: a bar on a terminal, a line now and then elsewhere.

use crate::Progress;
use indicatif::{ProgressBar, ProgressStyle};
use std::io::IsTerminal;
use terminal::say;

pub struct Download {
    /// What happens to the model.
    doing: &'static str,
    bar: Option<ProgressBar>,
    is_terminal: bool,
    /// The last progress that was printed, in tenths.
    tenths: Option<u64>,
}

impl Download {
    pub fn on_stderr() -> Self {
        Self::doing("downloading")
    }

    /// For other work on many bytes.
    pub fn doing(doing: &'static str) -> Self {
        Self { doing, bar: None, is_terminal: std::io::stderr().is_terminal(), tenths: None }
    }

    /// Shows nothing for a few small files.
    pub fn bytes(&mut self, done: u64, total: u64) {
        if total >= 10 * MEGABYTE {
            self.show(Progress::Bytes { done, total });
        }
    }

    pub fn show(&mut self, progress: Progress) {
        match progress {
            Progress::Elsewhere => say!("another process is downloading this model; waiting for it"),
            Progress::Bytes { done, total } if self.is_terminal => {
                let bar = self.bar.get_or_insert_with(|| {
                    ProgressBar::new(total).with_style(style()).with_prefix(self.doing)
                });
                bar.set_position(done);
            }
            Progress::Bytes { done, total } => {
                let tenths = done.saturating_mul(10) / total.max(1);
                if self.tenths.replace(tenths) != Some(tenths) {
                    say!("{} the model: {} of {} MB", self.doing, done / MEGABYTE, total / MEGABYTE);
                }
            }
        }
    }

    /// Leaves the terminal to the next output.
    pub fn end(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.abandon();
        }
    }
}

fn style() -> ProgressStyle {
    let template = "{prefix} the model  {wide_bar}  {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left";
    ProgressStyle::with_template(template).expect("the template is well formed")
}

const MEGABYTE: u64 = 1_000_000;
