//! The shapes of a drill's plots. In a long drill, a column stands for several seconds: it has their mean rates and
//! their worst times, so that no spike is lost.

use crate::axis::{Axis, percent, top};
use scenario::report::Second;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Serialize)]
pub struct Plots<'a> {
    column_seconds: u64,
    columns: Vec<Column<'a>>,
    requests_top: u64,
    times_top: u64,
    /// SVG paths, in the order of [`Column::times`].
    lines: [String; 3],
    work_top: u64,
    /// The name of each, all its requests, and its SVG path.
    regions: Vec<(&'a str, u64, String)>,
}

#[derive(Serialize)]
struct Column<'a> {
    at: u64,
    seconds: f64,
    from: f64,
    to: f64,
    /// Served, limited, tolerated, lost with their edge, and failed.
    requests: [u64; 5],
    /// In milliseconds: the median and the longest wait for the first token, and the longest pause.
    times: [Option<u64>; 3],
    work: BTreeMap<&'a str, u64>,
}

pub fn draw(seconds: &[Second], axis: Axis) -> Plots<'_> {
    let column_seconds = axis.column_seconds();
    let chunks = seconds.chunks(column_seconds as usize).zip(0..);
    let columns = Vec::from_iter(chunks.map(|(chunk, index)| column(chunk, index * column_seconds, axis)));
    let top_of = |value: fn(&Column<'_>) -> f64| top(columns.iter().map(value).fold(0.0, f64::max));
    let requests_top = top_of(|it| it.requests.iter().sum::<u64>() as f64 / it.seconds);
    let times_top = top_of(|it| it.times.into_iter().flatten().max().unwrap_or(0) as f64);
    let work_top = top_of(|it| it.work.values().copied().max().unwrap_or(0) as f64 / it.seconds);
    let lines = [0, 1, 2].map(|line| steps(&columns, times_top, |it| Some(it.times[line]? as f64)));
    let region = |name| {
        let work = |column: &Column<'_>| column.work.get(name).copied().unwrap_or(0);
        let outline = steps(&columns, work_top, |it| Some(work(it) as f64 / it.seconds));
        (name, columns.iter().map(work).sum(), outline + "V100H0Z")
    };
    let names = BTreeSet::from_iter(columns.iter().flat_map(|it| it.work.keys().copied()));
    let regions = names.into_iter().map(region).collect();
    Plots { column_seconds, columns, requests_top, times_top, lines, work_top, regions }
}

fn column(seconds: &[Second], at: u64, axis: Axis) -> Column<'_> {
    let (mut requests, mut times, mut work) = ([0; 5], [None; 3], BTreeMap::new());
    for second in seconds {
        let it = second.requests;
        let counts = [it.served, it.limited, it.tolerated, it.edge_lost, it.failed];
        requests = std::array::from_fn(|index| requests[index] + counts[index]);
        let own = [second.first_token_ms_median, second.first_token_ms_max, second.pause_ms_max];
        times = std::array::from_fn(|index| times[index].max(own[index]));
        for (region, count) in &second.work {
            *work.entry(region.as_str()).or_default() += count;
        }
    }
    let seconds = seconds.len() as f64;
    Column { at, seconds, from: axis.x(at as f64), to: axis.x(at as f64 + seconds), requests, times, work }
}

/// A line that is level in each column, and has a gap where there is no value.
fn steps(columns: &[Column<'_>], top: u64, value: impl Fn(&Column<'_>) -> Option<f64>) -> String {
    let (mut path, mut is_joined) = (String::new(), false);
    for column in columns {
        let y = value(column).map(|value| percent(top as f64 - value, top as f64));
        match y {
            Some(y) if is_joined => path += &format!("V{y:.1}H{}", column.to),
            Some(y) => path += &format!("M{} {y:.1}H{}", column.from, column.to),
            None => {}
        }
        is_joined = y.is_some();
    }
    path
}
