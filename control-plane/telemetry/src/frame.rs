//! All that is stored about one interval, and its form on disk.

use crate::histogram::Histogram;
use prost::Message;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{ModelName, RegionName};

/// Everything in it is a sum. So two frames of the same interval, as after a restart or a step of the clock, can be added.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Frame {
    pub coverage: Coverage,
    pub rows: BTreeMap<Key, Counts>,
}

/// The model is `None` for requests without a known one.
pub type Key = (Option<ModelName>, RegionName);

/// How much of an interval a voter has seen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Coverage {
    /// The time that edges have reported. Rates refer to it.
    pub ms: u64,
    /// The same as a sum over all edges. It is less at a voter that was cut off from some.
    pub edge_ms: u64,
    /// How often queues and replicas were counted.
    pub samples: u64,
}

/// One model in one region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    pub requests: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub failed: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub rejected: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub limited: u64,
    pub prompt_tokens: u64,
    pub output_tokens: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub cost_nanos: u64,
    /// Sums over all samples. Voters count these themselves.
    #[serde(skip)]
    pub queued: u64,
    #[serde(skip)]
    pub replicas: u64,
    #[serde(skip_serializing_if = "Histogram::is_empty")]
    pub first_token: Histogram,
    #[serde(skip_serializing_if = "Histogram::is_empty")]
    pub per_token: Histogram,
}

/// A frame as it is stored. A month has millions of rows, so they are one list of numbers, which is read without
/// allocating for each.
#[derive(Clone, PartialEq, Message)]
pub struct Packed {
    #[prost(uint64, tag = "1")]
    ms: u64,
    #[prost(uint64, tag = "2")]
    edge_ms: u64,
    #[prost(uint64, tag = "3")]
    samples: u64,
    /// The names of models and regions. The empty one stands for no model.
    #[prost(string, repeated, tag = "4")]
    pub(crate) names: Vec<String>,
    /// For each row: the positions of its model and region in `names`, its sums, and both histograms.
    #[prost(uint64, repeated, tag = "5")]
    numbers: Vec<u64>,
}

/// The counts of a [`Packed`] frame, in place.
#[derive(Clone, Copy)]
pub(crate) struct Row<'a> {
    sums: [u64; SUMS],
    histograms: [(u64, &'a [u64]); 2],
}

impl Frame {
    pub fn add(&mut self, more: &Self) {
        self.coverage.add(more.coverage);
        more.rows.iter().for_each(|(key, counts)| self.add_row(key.clone(), counts));
    }

    pub fn add_row(&mut self, key: Key, counts: &Counts) {
        self.add_packed_row(key, counts.as_row());
    }

    fn add_packed_row(&mut self, mut key: Key, row: Row<'_>) {
        if self.rows.len() >= ROWS_MAX && !self.rows.contains_key(&key) {
            key.0 = None;
        }
        if self.rows.len() < ROWS_MAX + REGIONS_MAX || self.rows.contains_key(&key) {
            self.rows.entry(key).or_default().add(row);
        }
    }

    pub fn pack(&self) -> Packed {
        let (Coverage { ms, edge_ms, samples }, mut numbers) = (self.coverage, Vec::new());
        let (mut names, mut positions) = (Vec::new(), BTreeMap::new());
        for ((model, region), counts) in &self.rows {
            for name in [model.as_ref().map_or("", ModelName::as_str), region.as_str()] {
                numbers.push(*positions.entry(name).or_insert_with(|| {
                    names.push(name.to_owned());
                    names.len() as u64 - 1
                }));
            }
            let [prompt_tokens, output_tokens, cost_nanos] =
                [counts.prompt_tokens, counts.output_tokens, counts.cost_nanos].map(rounded);
            let (first_token, per_token) = Default::default();
            let sums = Counts { prompt_tokens, output_tokens, cost_nanos, first_token, per_token, ..*counts };
            numbers.extend(sums.as_row().sums);
            counts.first_token.pack(&mut numbers);
            counts.per_token.pack(&mut numbers);
        }
        Packed { ms, edge_ms, samples, names, numbers }
    }
}

impl Packed {
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }

    pub fn add_to(&self, frame: &mut Frame) {
        frame.coverage.add(self.coverage());
        for ([model, region], row) in self.rows() {
            if let Ok(region) = self.names[region].parse() {
                frame.add_packed_row((self.names[model].parse().ok(), region), row);
            }
        }
    }

    pub(crate) fn coverage(&self) -> Coverage {
        Coverage { ms: self.ms, edge_ms: self.edge_ms, samples: self.samples }
    }

    /// With the positions of their model and region in `names`. They end before the first that makes no sense.
    pub(crate) fn rows(&self) -> impl Iterator<Item = ([usize; 2], Row<'_>)> {
        let mut rest = self.numbers.as_slice();
        std::iter::from_fn(move || {
            let mut take = |count: u64| rest.split_off(..usize::try_from(count).ok()?);
            let mut name = || usize::try_from(take(1)?[0]).ok().filter(|at| *at < self.names.len());
            let (names, sums) = ([name()?, name()?], take(SUMS as u64)?.try_into().ok()?);
            let mut histogram = || take(2).and_then(|head| Some((head[0], take(head[1])?)));
            Some((names, Row { sums, histograms: [histogram()?, histogram()?] }))
        })
    }
}

impl Coverage {
    pub(crate) fn add(&mut self, more: Self) {
        self.ms = self.ms.saturating_add(more.ms);
        self.edge_ms = self.edge_ms.saturating_add(more.edge_ms);
        self.samples = self.samples.saturating_add(more.samples);
    }
}

/// Lists the sums once for reading and writing. Their order is part of the format on disk.
macro_rules! sums {
    ($counts:expr, $($borrow:tt)*) => {{
        let Counts {
            requests, failed, rejected, limited, prompt_tokens, output_tokens, cost_nanos, queued, replicas, ..
        } = $($borrow)* *$counts;
        [requests, failed, rejected, limited, prompt_tokens, output_tokens, cost_nanos, queued, replicas]
    }};
}

impl Counts {
    pub(crate) fn add(&mut self, Row { sums, histograms }: Row<'_>) {
        for (sum, more) in sums!(self, &mut).into_iter().zip(sums) {
            *sum = sum.saturating_add(more);
        }
        for (sum, (first, counts)) in [&mut self.first_token, &mut self.per_token].into_iter().zip(histograms)
        {
            sum.add_packed(usize::try_from(first).unwrap_or(usize::MAX), counts);
        }
    }

    pub(crate) fn as_row(&self) -> Row<'_> {
        let histograms =
            [&self.first_token, &self.per_token].map(|it| (it.first.into(), it.counts.as_slice()));
        Row { sums: sums!(self, &).map(|sum| *sum), histograms }
    }
}

/// To 0.05 %, because the last digits of large sums are noise that cannot be compressed. The ledger has them exactly.
fn rounded(sum: u64) -> u64 {
    let unit = 1 << sum.max(1).ilog2().saturating_sub(10);
    sum.saturating_add(unit / 2) / unit * unit
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

const SUMS: usize = 9;
/// This bounds the disk at about 1 GB. Further models count as unknown in their region.
const ROWS_MAX: usize = 2_500;
const REGIONS_MAX: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::time::Duration;

    #[test]
    fn the_format_on_disk_stays() {
        let mut counts =
            Counts { requests: 3, failed: 1, cost_nanos: 300, replicas: 20, ..Counts::default() };
        [1, 1, 2]
            .into_iter()
            .for_each(|tenths| counts.per_token.observe(Duration::from_micros(110 * tenths)));
        let rows = [((None, "r".parse().unwrap()), counts)].into();
        let frame = Frame { coverage: Coverage { ms: 9, edge_ms: 18, samples: 10 }, rows };
        let bytes = b"\x08\x09\x10\x12\x18\x0a\x22\0\x22\x01r\x2a\x16\0\x01\x03\x01\0\0\0\0\xac\x02\0\x14\0\0\0\x06\x02\0\0\0\0\x01";
        assert_eq!(frame.pack().to_bytes(), bytes);
        let mut read = Frame::default();
        Packed::from_bytes(bytes).unwrap().add_to(&mut read);
        assert_eq!(read, frame);
    }

    #[test]
    fn models_beyond_the_limit_still_count_in_their_region() {
        let (mut frame, one) = (Frame::default(), Counts { requests: 1, ..Counts::default() });
        (0..3_000).for_each(|at| frame.add_row((format!("m{at}").parse().ok(), "r".parse().unwrap()), &one));
        assert_eq!(
            (frame.rows.len(), frame.rows.values().map(|it| it.requests).sum()),
            (ROWS_MAX + 1, 3_000_u64)
        );
    }

    proptest! {
        #[test]
        fn any_numbers_can_be_read(numbers in prop::collection::vec(prop_oneof![4 => 0..3_u64, 1 => any::<u64>()], 0..80)) {
            let mut frame = Frame::default();
            Packed { names: vec!["a".into(), "b".into()], numbers, ..Packed::default() }.add_to(&mut frame);
            prop_assert!(frame.rows.values().all(|it| it.first_token.counts.len() <= 128));
        }
    }
}
