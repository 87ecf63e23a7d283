//! `rhumb status --watch` and `rhumb sandbox watch`: the live view of a cluster, or of a sandbox that another process runs.

use crate::kept_layout;
use crate::paths::Paths;
use crate::up::Signals;
use crate::view::cluster::Remote;
use crate::view::draw::Events;
use crate::view::frame::Frame;
use crate::view::lines::lines;
use crate::view::measure::{Instruments, Links};
use crate::view::screen::Screen;
use crate::view::{Changes, Display, Source, frames};
use operator::Cluster;
use std::io::Stdout;
use std::path::Path;
use std::time::Duration;
use terminal::duration;
use terminal::stdout::{self, Reader};

/// Runs until a signal, or until nobody reads the output. It is an error if the sandbox stops.
pub fn run(paths: &Paths, every: Duration, json: bool) -> anyhow::Result<()> {
    let layout = kept_layout(paths)?;
    let instruments = Instruments::new(layout, paths.clone(), Links::AtUp);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let watched = runtime.block_on(watch(Source::Sandbox(instruments), every, Shown::new(json)));
    // Does not wait for questions to a busy `up`.
    runtime.shutdown_background();
    watched
}

/// The same for any cluster. It goes on while no voter responds.
pub async fn cluster(cluster: Cluster, file: &Path, every: Duration, json: bool) -> anyhow::Result<()> {
    watch(Source::Cluster(Remote::new(cluster, file.to_owned())), every, Shown::new(json)).await
}

enum Shown {
    Screen(Box<Display<Stdout>>),
    Lines,
    Json,
}

async fn watch(source: Source, every: Duration, mut shown: Shown) -> anyhow::Result<()> {
    let mut frames = frames(source, every);
    let mut changes = Changes::new()?;
    let mut signals = Signals::new()?;
    loop {
        let reader = tokio::select! {
            frame = frames.recv() => match frame {
                Some(frame) => shown.show(frame?)?,
                None => return Ok(()),
            },
            change = changes.next() => match &mut shown {
                Shown::Screen(display) => display.adapt(change).map(|()| Reader::There)?,
                Shown::Lines | Shown::Json => Reader::There,
            },
            () = signals.next() => return Ok(()),
        };
        if reader == Reader::Gone {
            return Ok(());
        }
    }
}

impl Shown {
    fn new(json: bool) -> Self {
        match Screen::on(std::io::stdout()) {
            _ if json => Self::Json,
            Some(screen) => {
                Self::Screen(Box::new(Display { screen, events: Events::default(), frame: None }))
            }
            None => Self::Lines,
        }
    }

    fn show(&mut self, frame: Frame) -> std::io::Result<Reader> {
        match self {
            Self::Screen(display) => display.show(frame).map(|()| Reader::There),
            Self::Lines => stdout::print(&lines(&frame)),
            Self::Json => stdout::print(&(serde_json::to_string(&frame)? + "\n")),
        }
    }
}

/// An interval that does not keep the sandbox busy.
pub fn interval(text: &str) -> Result<Duration, &'static str> {
    let interval = duration::parse_some(text)?;
    if (INTERVAL_MIN..=INTERVAL_MAX).contains(&interval) { Ok(interval) } else { Err(INTERVALS) }
}

const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
const INTERVALS: &str = "must be from 100ms to 1h";
