//! The live view: below the output of `rhumb up`, in `rhumb sandbox watch`, and in `rhumb status --watch`.
//!
//! [`measure`] collects the state of all roles of a sandbox, with [`metrics`], and [`cluster`] that of any cluster;
//! [`frame`] compares it with the last one. [`draw`], [`columns`] and [`links`] lay it out for a terminal, where
//! [`screen`] updates it in place; [`lines`] prints it for pipes. [`watch`] is the command.

mod cluster;
mod columns;
mod draw;
mod frame;
mod lines;
mod links;
pub mod measure;
pub mod metrics;
#[cfg(test)]
mod samples;
pub mod screen;
pub mod watch;

use crate::control::ControlError;
use crate::layout::Layout;
use crate::paths::Paths;
use chaos::Network;
use cluster::Remote;
use draw::Events;
use frame::Frame;
use measure::{Instruments, Links, Measurement};
use screen::Screen;
use std::io::Write;
use std::os::fd::AsFd;
use std::time::Duration;
use terminal::say;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::MissedTickBehavior;

/// The view of `rhumb up`. All other output of `up` goes through it, so that it appears above the view.
pub enum View {
    Hidden,
    Shown(Shown),
}

/// The view runs on its own thread, because writing to a paused terminal (Ctrl-S, a slow network) blocks.
pub struct Shown {
    /// None when the view should end.
    words: Option<mpsc::Sender<Output>>,
    /// Closed when the terminal is restored.
    gone: std::sync::mpsc::Receiver<()>,
}

enum Output {
    Text(String),
    /// Others have written over the view, and their text must stay.
    Overwritten,
}

impl View {
    /// Starts the view below the text so far, if standard error is a terminal.
    pub fn start_on_terminal(layout: &Layout, paths: &Paths, network: &Network) -> std::io::Result<Self> {
        let Some(screen) = Screen::on(std::io::stderr()) else { return Ok(Self::Hidden) };
        let instruments = Instruments::new(layout.clone(), paths.clone(), Links::Here(network.clone()));
        let (words, outputs) = mpsc::channel(OUTPUTS_MAX);
        let (restored, gone) = std::sync::mpsc::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("view".to_owned()).spawn(move || {
            let _restored: std::sync::mpsc::Sender<()> = restored;
            // If the terminal is gone, there is nobody to report it to.
            let _ = runtime.block_on(async {
                draw_until_dropped(screen, frames(Source::Sandbox(instruments), INTERVAL), outputs).await
            });
        })?;
        Ok(Self::Shown(Shown { words: Some(words), gone }))
    }

    /// Prints text that stays, above the view if there is one.
    pub fn print(&self, words: String) {
        let rest = match self {
            Self::Hidden => Some(words),
            Self::Shown(shown) => shown.print(words),
        };
        if let Some(words) = rest {
            say!("{words}");
        }
    }

    /// Ends the view after its last text, and leaves the terminal to the next output.
    pub fn end(&mut self) {
        *self = Self::Hidden;
    }
}

impl Shown {
    /// Returns the text if the view has ended. A paused terminal loses text, because waiting for it would block `up`.
    fn print(&self, words: String) -> Option<String> {
        match self.words.as_ref()?.try_send(Output::Text(words)) {
            Err(TrySendError::Closed(Output::Text(words))) => Some(words),
            _ => None,
        }
    }
}

impl Drop for Shown {
    fn drop(&mut self) {
        if let Some(words) = self.words.take().filter(|_| std::thread::panicking()) {
            let _ = words.try_send(Output::Overwritten);
        }
        let _ = self.gone.recv_timeout(END_MAX);
    }
}

/// Draws until the view is dropped.
async fn draw_until_dropped<W: Write + AsFd>(
    screen: Screen<W>,
    mut frames: mpsc::Receiver<Result<Frame, ControlError>>,
    mut words: mpsc::Receiver<Output>,
) -> std::io::Result<()> {
    let mut changes = Changes::new()?;
    let mut display = Display { screen, events: Events::default(), frame: None };
    loop {
        tokio::select! {
            word = words.recv() => match word {
                Some(Output::Text(words)) => display.screen.print(&words)?,
                Some(Output::Overwritten) => display.screen.forget(),
                None => return Ok(()),
            },
            Some(Ok(frame)) = frames.recv() => display.show(frame)?,
            change = changes.next() => display.adapt(change)?,
        }
    }
}

enum Source {
    Sandbox(Instruments),
    Cluster(Remote),
}

impl Source {
    async fn measure(&mut self) -> Result<Measurement, ControlError> {
        match self {
            Self::Sandbox(instruments) => instruments.measure().await,
            Self::Cluster(remote) => Ok(remote.measure().await),
        }
    }
}

/// Sends a frame per interval, from a task that ends with the receiver. An error is the last message.
fn frames(mut source: Source, every: Duration) -> mpsc::Receiver<Result<Frame, ControlError>> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut ticks = tokio::time::interval(every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last: Option<Frame> = None;
        while !sender.is_closed() {
            ticks.tick().await;
            let frame = match source.measure().await {
                Ok(measurement) => Frame::new(measurement, last.as_ref()),
                Err(error) => {
                    let _ = sender.send(Err(error)).await;
                    return;
                }
            };
            last = Some(frame.clone());
            // If the receiver is gone, the loop ends above.
            let _ = sender.send(Ok(frame)).await;
        }
    });
    receiver
}

/// A screen and what is on it.
struct Display<W: Write + AsFd> {
    screen: Screen<W>,
    events: Events,
    frame: Option<Frame>,
}

impl<W: Write + AsFd> Display<W> {
    fn show(&mut self, mut frame: Frame) -> std::io::Result<()> {
        for event in std::mem::take(&mut frame.events) {
            self.events.add(frame.at_ms, event);
        }
        self.frame = Some(frame);
        self.draw()
    }

    fn adapt(&mut self, change: Change) -> std::io::Result<()> {
        if change == Change::Continued {
            self.screen.forget();
        }
        self.draw()
    }

    fn draw(&mut self) -> std::io::Result<()> {
        let Some(frame) = &self.frame else { return Ok(()) };
        let (columns, rows) = self.screen.room();
        self.screen.show(&draw::draw(frame, &self.events, columns.into(), rows.into()))
    }
}

/// Signals that say that the terminal has changed.
struct Changes {
    resized: Signal,
    continued: Signal,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    Resized,
    /// After Ctrl-Z, perhaps in the background now.
    Continued,
}

impl Changes {
    fn new() -> std::io::Result<Self> {
        let continued = SignalKind::from_raw(nix::libc::SIGCONT);
        Ok(Self { resized: signal(SignalKind::window_change())?, continued: signal(continued)? })
    }

    async fn next(&mut self) -> Change {
        tokio::select! {
            _ = self.resized.recv() => Change::Resized,
            _ = self.continued.recv() => Change::Continued,
        }
    }
}

/// People do not notice more.
pub const INTERVAL: Duration = Duration::from_secs(1);
/// `up` never prints more than this while the screen is drawn.
const OUTPUTS_MAX: usize = 64;
/// A paused terminal must not hold up the end of `up`.
const END_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use nix::pty::{Winsize, openpty};
    use nix::sys::termios::{LocalFlags, tcgetattr};
    use samples::Trouble;
    use std::fs::File;
    use std::io::Read;
    use std::sync::mpsc::{Receiver, channel};

    fn has_echo(terminal: &File) -> bool {
        tcgetattr(terminal).unwrap().local_flags.contains(LocalFlags::ECHO)
    }

    /// What arrives at the other end of a terminal, on a thread, so that a test can stop to wait for it.
    fn seen(mut screen: File) -> Receiver<String> {
        let (sender, receiver) = channel();
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = screen.read(&mut bytes) {
                let _ = sender.send(String::from_utf8_lossy(&bytes[..count]).into_owned());
            }
        });
        receiver
    }

    fn read_until(seen: &Receiver<String>, last: &str) -> String {
        let mut text = String::new();
        while !text.contains(last) {
            text += &seen.recv_timeout(Duration::from_secs(10)).unwrap();
        }
        text
    }

    #[test]
    fn the_terminal_is_restored_and_keeps_other_output() {
        let size = Winsize { ws_row: 20, ws_col: 70, ws_xpixel: 0, ws_ypixel: 0 };
        let pair = openpty(&size, None).unwrap();
        let (seen, slave) = (seen(File::from(pair.master)), File::from(pair.slave));
        let screen = Screen::new(slave.try_clone().unwrap(), screen::Colours::Hidden);
        let (frame, frames) = mpsc::channel(1);
        let (words, outputs) = mpsc::channel(1);
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(draw_until_dropped(screen, frames, outputs)).unwrap();
        });
        assert!(has_echo(&slave));
        let measurement = samples::measurement(&samples::layout(3), 1, &Trouble::default());
        assert!(frame.blocking_send(Ok(Frame::new(measurement, None))).is_ok());
        read_until(&seen, "ap-south  serving");
        assert!(!has_echo(&slave), "a key must not move the cursor");
        assert!(words.blocking_send(Output::Text("edge us-east ended".to_owned())).is_ok());
        let text = read_until(&seen, "us-east ↔ ap-south");
        let (text_at, table_at) = (text.find("edge us-east ended").unwrap(), text.find("REGION").unwrap());
        assert!(text_at < table_at, "{text:?}");
        drop(words);
        thread.join().unwrap();
        assert!(has_echo(&slave));
    }
}
