//! Numbers the faults of a drill, and places them on the time axis.

use crate::axis::Axis;
use scenario::report::FaultReport;
use serde::Serialize;

/// All occurrences of one fault with the same victims.
#[derive(Serialize)]
pub struct Numbered<'a> {
    number: usize,
    fault: &'a str,
    victims: &'a [String],
    occurrences: Vec<&'a FaultReport>,
}

/// A row above the plots.
#[derive(Serialize)]
pub struct Lane<'a> {
    label: &'a str,
    victims: &'a [String],
    bands: Vec<Band>,
}

#[derive(Serialize)]
pub struct Band {
    from: f64,
    to: f64,
    /// The number of its first fault, unless the previous number is too near.
    number: Option<usize>,
}

impl Numbered<'_> {
    pub fn spans(&self) -> impl Iterator<Item = (u64, u64, usize)> {
        self.occurrences.iter().map(|it| (it.began_ms, it.ended_ms, self.number))
    }
}

/// In the order of their first begins.
pub fn numbered(faults: &[FaultReport]) -> Vec<Numbered<'_>> {
    let mut faults = Vec::from_iter(faults);
    faults.sort_by_key(|it| it.began_ms);
    let groups = grouped(faults, |it| (&it.fault, &it.victims)).into_iter().zip(1..);
    groups
        .map(|(((fault, victims), occurrences), number)| Numbered { number, fault, victims, occurrences })
        .collect()
}

/// One for each fault, or for each kind if there are many.
pub fn lanes<'a>(faults: &[Numbered<'a>], axis: Axis) -> Vec<Lane<'a>> {
    let groups = grouped(faults, |it| match it.fault.split(' ').next() {
        Some(kind) if faults.len() > LANES_MAX => (kind, &[][..]),
        _ => (it.fault, it.victims),
    });
    let spans = |faults: Vec<&Numbered<'_>>| bands(faults.into_iter().flat_map(Numbered::spans), axis);
    groups
        .into_iter()
        .map(|((label, victims), faults)| Lane { label, victims, bands: spans(faults) })
        .collect()
}

/// Spans that overlap on the page become one band.
pub fn bands(spans: impl Iterator<Item = (u64, u64, usize)>, axis: Axis) -> Vec<Band> {
    let mut spans = Vec::from_iter(spans);
    spans.sort_unstable();
    let mut bands: Vec<Band> = Vec::new();
    let mut free_from = 0.0;
    for (began_ms, ended_ms, number) in spans {
        let [from, to] = [began_ms, ended_ms].map(|ms| axis.x(ms as f64 / 1_000.0));
        let to = to.max(from + BAND_PERCENT_MIN);
        match bands.last_mut() {
            Some(last) if from < last.to => last.to = last.to.max(to),
            _ if from < free_from => bands.push(Band { from, to, number: None }),
            _ => {
                free_from = from + NUMBER_PERCENT;
                bands.push(Band { from, to, number: Some(number) });
            }
        }
    }
    bands
}

fn grouped<T, K: PartialEq>(items: impl IntoIterator<Item = T>, key: impl Fn(&T) -> K) -> Vec<(K, Vec<T>)> {
    let mut groups: Vec<(K, Vec<T>)> = Vec::new();
    for item in items {
        let key = key(&item);
        match groups.iter_mut().find(|(it, _)| *it == key) {
            Some((_, group)) => group.push(item),
            None => groups.push((key, vec![item])),
        }
    }
    groups
}

/// With more, the lanes and the first plot no longer fit on one screen.
const LANES_MAX: usize = 10;
/// Two pixels, so that a short fault in a long drill is visible.
const BAND_PERCENT_MIN: f64 = 0.25;
/// The width of three digits.
const NUMBER_PERCENT: f64 = 4.0;
