//! What each edge gets of all reports: those of its own region and of small ones, and its briefing.

use planner::Briefings;
use proto::v1;
use std::collections::BTreeMap;
use types::NodeKey;
use types::briefing::WATCHED_WHOLE_MAX;

#[derive(Default)]
pub(super) struct Bulletin {
    by_region: BTreeMap<String, Vec<v1::NodeReport>>,
    briefings: Briefings,
    /// This voter has run for long enough to have heard from all edges.
    is_complete: bool,
}

impl Bulletin {
    pub(super) fn new(reports: Vec<v1::NodeReport>, briefings: Briefings, is_complete: bool) -> Self {
        let mut by_region: BTreeMap<_, Vec<_>> = BTreeMap::new();
        reports
            .into_iter()
            .for_each(|report| by_region.entry(report.region.clone()).or_default().push(report));
        Self { by_region, briefings, is_complete }
    }

    pub(super) fn for_edge(&self, edge: &NodeKey) -> v1::Picture {
        let is_watched = |(region, reports): &(&String, &Vec<_>)| {
            *region == edge.region.as_str() || reports.len() <= WATCHED_WHOLE_MAX
        };
        let reports =
            self.by_region.iter().filter(is_watched).flat_map(|(_, reports)| reports).cloned().collect();
        let mut briefing = self.briefings.for_edge(edge);
        if !self.is_complete {
            briefing.roster = None;
            briefing.stores = None;
        }
        v1::Picture { reports, briefing: proto::json::text(&briefing).into(), ..Default::default() }
    }
}
