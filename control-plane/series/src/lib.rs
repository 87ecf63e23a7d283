//! A voter's time series on its disk: the same frames at four steps, so that any plot reads a few hundred of them.
//!
//! Each step has its own [`segments`]. A coarse frame is summed up in memory until a fine one of another interval arrives,
//! and after a restart it is summed up again from the fine ones. Nothing is synced: a lost frame is only a gap.

mod segments;

use segments::Segments;
use std::io;
use std::path::Path;
use telemetry::frame::Frame;
use telemetry::recorder::STEP;
use telemetry::series::{BadQuery, Query, Series, Sum};
use types::UnixMs;

pub struct Store {
    /// The finest first.
    tiers: Vec<Tier>,
}

struct Tier {
    segments: Segments,
    /// The interval that is being summed up. The finest tier has none.
    open: Option<(UnixMs, Frame)>,
}

/// What one query needs of the store, so that it can be read while frames are added.
pub struct Reader {
    query: Query,
    step_seconds: u64,
    segments: Segments,
    unwritten: Vec<(UnixMs, Frame)>,
}

impl Store {
    pub fn open(directory: &Path) -> io::Result<Self> {
        let open = |(step, kept)| Ok(Tier { segments: Segments::open(directory, step, kept)?, open: None });
        let mut tiers = TIERS.into_iter().map(open).collect::<io::Result<Vec<_>>>()?;
        let (finest, coarse) = tiers.split_at_mut(1);
        // A segment of the finest tier is as long as an interval of the coarsest.
        for (start, packed) in finest[0].segments.newest() {
            for Tier { segments, open } in &mut *coarse {
                let start = segments.start_of(start);
                open.take_if(|(before, _)| *before != start);
                packed.add_to(&mut open.get_or_insert((start, Frame::default())).1);
            }
        }
        Ok(Self { tiers })
    }

    /// Adds a frame of the finest step. After an error, only what could not be written is missing.
    pub fn add(&mut self, start: UnixMs, frame: &Frame) -> io::Result<()> {
        let (finest, coarse) = self.tiers.split_at_mut(1);
        let mut written = Ok(());
        for Tier { segments, open } in coarse {
            let start = segments.start_of(start);
            if let Some((before, whole)) = open.take_if(|(before, _)| *before != start) {
                written = written.and(segments.append(before, &whole.pack()));
            }
            open.get_or_insert((start, Frame::default())).1.add(frame);
        }
        written.and(finest[0].segments.append(start, &frame.pack()))
    }

    /// `recent` are frames of the finest step that have not been added yet.
    pub fn reader(
        &self,
        query: Query,
        recent: Vec<(UnixMs, Frame)>,
        now: UnixMs,
    ) -> Result<Reader, BadQuery> {
        let (wanted, age_seconds) = (query.step()?, now.0.saturating_sub(query.from.0) / 1_000);
        let fitting = self.tiers.iter().rposition(|it| wanted.is_multiple_of(it.segments.step_seconds()));
        let tiers = &self.tiers[fitting.unwrap_or(0)..];
        let tier = tiers.iter().find(|it| age_seconds <= it.segments.kept_seconds());
        let Tier { segments, open } = tier.unwrap_or(&tiers[tiers.len() - 1]);
        Ok(Reader {
            query,
            step_seconds: wanted.next_multiple_of(segments.step_seconds()),
            segments: segments.clone(),
            unwritten: open.iter().cloned().chain(recent).collect(),
        })
    }
}

impl Reader {
    /// Blocks on the disk. What cannot be read is a gap.
    pub fn read(self) -> Result<Series, BadQuery> {
        let mut sum = Sum::new(&self.query, self.step_seconds);
        let unwritten = self.unwritten.iter().map(|(start, frame)| (*start, frame.pack()));
        for (start, packed) in self.segments.within(sum.period()).chain(unwritten) {
            sum.add(start, &packed)?;
        }
        Ok(sum.finish())
    }
}

/// The step in seconds, and how many segments of 360 frames are kept: at least 24 hours, 12 hours, 7.5 days and 30 days.
const TIERS: [(u64, usize); 4] = [(STEP.as_secs(), 25), (60, 3), (600, 4), (3_600, 3)];
