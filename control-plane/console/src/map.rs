//! Places regions, their names and the traffic between them on the world map, whose units are degrees. Pure.

use operator::status::{Region, State};
use operator::traffic::Counts;
use serde::Serialize;
use types::{Place, RegionName};

#[derive(Serialize)]
pub(crate) struct Map {
    markers: Vec<Marker>,
    flows: Vec<Flow>,
}

#[derive(Serialize)]
struct Marker {
    name: RegionName,
    state: State,
    at: Point,
    /// The radius of the halo, whose area grows with the requests that the region serves.
    radius: f64,
    /// The top left corner of its name. `None` if there is no room.
    label: Option<Point>,
    label_width: f64,
}

/// Requests that edges send to another region.
#[derive(Serialize)]
struct Flow {
    from: RegionName,
    to: RegionName,
    per_second: Option<f64>,
    path: String,
    width: f64,
}

type Point = [f64; 2];

impl Map {
    pub(crate) fn new(regions: &[Region], place: impl Fn(&RegionName) -> Place, traffic: &Counts) -> Self {
        let all = traffic.attempts(|_, _| true).max(1) as f64;
        let point = |name: &RegionName| {
            let Place { latitude, longitude } = place(name);
            [longitude.clamp(WEST, EAST), (-latitude).clamp(NORTH, SOUTH)]
        };
        let mut markers = Vec::from_iter(regions.iter().map(|Region { name, state, .. }| {
            let share = traffic.attempts(|_, to| to == name) as f64 / all;
            // The name of a region that does not serve has its state after it.
            let letters =
                name.as_str().len() + if *state == State::Serving { 0 } else { 3 + state.as_str().len() };
            let (radius, label_width) = (MARKER + 8.0 * share.sqrt(), LETTER * letters as f64 + 4.0);
            Marker { name: name.clone(), state: *state, at: point(name), radius, label: None, label_width }
        }));
        place_labels(&mut markers);
        let crossing = traffic.flows.iter().filter(|((from, to), _)| from != to);
        let mut crossing = Vec::from_iter(crossing);
        crossing.sort_by_key(|(_, sent)| std::cmp::Reverse(**sent));
        let flows = crossing.into_iter().take(FLOWS_MAX).map(|((from, to), sent)| Flow {
            from: from.clone(),
            to: to.clone(),
            per_second: traffic.per_second(*sent),
            path: arc(point(from), point(to)),
            width: 0.35 + 1.2 * (*sent as f64 / all).sqrt(),
        });
        Self { markers, flows: flows.collect() }
    }
}

/// Each gets the first free side of its marker. Regions with a fault choose first, and are drawn last.
fn place_labels(markers: &mut [Marker]) {
    markers.sort_by_key(|marker| marker.state.is_fault());
    let around = |[x, y]: Point| [x - MARKER, y - MARKER, x + MARKER, y + MARKER];
    let mut taken = Vec::from_iter(markers.iter().map(|marker| around(marker.at)));
    for Marker { at: [x, y], label, label_width: width, .. } in markers.iter_mut().rev() {
        let (x, y, width, gap) = (*x, *y, *width, MARKER + 1.5);
        let centred = (x - width / 2.0).min(EAST - width).max(WEST);
        let sides = [
            [centred, y + gap],
            [centred, y - gap - LABEL],
            [x + gap, y - LABEL / 2.0],
            [x - gap - width, y - LABEL / 2.0],
        ];
        let free = sides.map(|[x, y]| [x, y, x + width, y + LABEL]).into_iter().find(
            |[left, top, right, bottom]| {
                let overlaps = |[l, t, r, b]: &[f64; 4]| left < r && l < right && top < b && t < bottom;
                *left >= WEST
                    && *right <= EAST
                    && *bottom <= SOUTH
                    && *top >= NORTH
                    && !taken.iter().any(overlaps)
            },
        );
        *label = free.map(|[left, top, ..]| [left, top]);
        taken.extend(free);
    }
}

/// It bends to its left, so that the two directions between two regions stay apart.
fn arc([x1, y1]: Point, [x2, y2]: Point) -> String {
    let (x, y) = ((x1 + x2) / 2.0 + (y2 - y1) * BEND, (y1 + y2) / 2.0 - (x2 - x1) * BEND);
    format!("M{x1:.1} {y1:.1}Q{x:.1} {y:.1} {x2:.1} {y2:.1}")
}

/// Inside the `viewBox` of `templates/map.html`.
const WEST: f64 = -166.0;
const EAST: f64 = 179.0;
const NORTH: f64 = -74.0;
const SOUTH: f64 = 55.0;
const MARKER: f64 = 2.6;
const LABEL: f64 = 7.0;
const LETTER: f64 = 2.6;
const BEND: f64 = 0.22;
/// More would hide the map.
const FLOWS_MAX: usize = 24;
