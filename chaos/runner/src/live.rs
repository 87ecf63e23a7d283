//! Shows a running drill: a line for each event, and on a terminal the state below them.

use crate::results;
use indicatif::{ProgressBar, ProgressStyle};
use scenario::Drill;
use scenario::observation::{End, Request};
use scenario::report::Counts;
use std::time::Duration;
use terminal::say;
use terminal::table::printable;

pub struct Live(ProgressBar);

impl Live {
    pub fn new(drill: &Drill) -> Self {
        let style = ProgressStyle::with_template("\n  {bar:40} {pos} of {len} s\n{msg}")
            .expect("the template is valid");
        Self(ProgressBar::new(drill.lasts().as_secs()).with_style(style))
    }

    pub fn tell(&self, at: Duration, what: &str) {
        self.0.suspend(|| say!("  {:5.1} s  {}", at.as_secs_f64(), printable(what)));
    }

    pub fn update(&self, now: Duration, counts: &Counts, requests: &[Request]) {
        if self.0.is_hidden() {
            return;
        }
        let (mut served, mut failed, mut waits) = ([0; SECONDS], [0; SECONDS], [0; SECONDS]);
        let first = now.as_secs().saturating_sub(SECONDS as u64);
        for request in requests.iter().rev().take_while(|it| it.ended.as_secs() >= first) {
            let at = (request.ended.as_secs() - first) as usize;
            let (Some(served), Some(failed), Some(wait)) =
                (served.get_mut(at), failed.get_mut(at), waits.get_mut(at))
            else {
                continue;
            };
            *served += u128::from(request.end == End::Served);
            *failed += u128::from(request.end.cause().is_some());
            *wait =
                request.first_token.map_or(0, |it| it.saturating_sub(request.sent).as_millis()).max(*wait);
        }
        self.0.set_length(self.0.length().unwrap_or(0).max(now.as_secs()));
        self.0.set_position(now.as_secs());
        self.0.set_message(format!(
            "  {} served a second, at most\n  {} errors a second\n  {} ms to the first token\n  {}",
            sparkline(&served),
            sparkline(&failed),
            sparkline(&waits),
            results::counts(counts),
        ));
    }

    pub fn end(&self) {
        self.0.finish_and_clear();
    }
}

/// With the highest value after it.
fn sparkline(values: &[u128]) -> String {
    let highest = values.iter().copied().max().unwrap_or(0);
    let bar = |value: &u128| BARS[(value * 8).div_ceil(highest.max(1)) as usize];
    format!("{} {highest}", String::from_iter(values.iter().map(bar)))
}

const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
const SECONDS: usize = 40;
