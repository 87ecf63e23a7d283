//! `rhumb sandbox link`: shows the links between regions, and sets their faults.

use crate::control::{self, Question, Reply};
use crate::layout::Regions;
use crate::paths::Paths;
use crate::{kept_layout, known_region};
use anyhow::bail;
use chaos::network::{Faults, LinkReport};
use clap::Args;
use std::num::NonZeroU64;
use std::time::Duration;
use terminal::duration;
use terminal::failure::WrongUsage;
use terminal::options::Output;
use terminal::table::table;
use types::RegionName;

/// The links, and the faults to set.
#[derive(Debug, Args)]
pub struct Links {
    /// Region at one end [default: all links]
    a: Option<RegionName>,
    /// Region at the other end [default: all links of A]
    b: Option<RegionName>,
    /// Let nothing through; data waits until the link heals
    #[arg(long)]
    partition: bool,
    /// Add this delay in each direction, such as 100ms
    #[arg(long, value_name = "TIME", value_parser = delay)]
    delay: Option<Duration>,
    /// Lose this percentage of segments; they arrive late, as with TCP
    #[arg(long, value_name = "PERCENT", value_parser = loss)]
    loss: Option<u32>,
    /// Limit the bandwidth, such as 10mbit
    #[arg(long, value_name = "RATE", value_parser = bandwidth)]
    bandwidth: Option<NonZeroU64>,
    /// Only the direction from A to B
    #[arg(long, requires = "b")]
    one_way: bool,
    /// Remove all faults
    #[arg(long, conflicts_with_all = ["partition", "delay", "loss", "bandwidth"])]
    heal: bool,
}

impl Links {
    pub fn run(&self, paths: &Paths, output: &Output) -> anyhow::Result<()> {
        let regions = kept_layout(paths)?.regions;
        for region in [&self.a, &self.b].into_iter().flatten() {
            known_region(paths, region.clone())?;
        }
        let chosen = self.chosen(&regions)?;
        let question = match self.faults() {
            Some(faults) => Question::Fault { links: chosen.clone(), faults },
            None => Question::Links,
        };
        let mut links = match control::ask(paths, &question)? {
            Reply::Links { links } => links,
            Reply::Refused { problem } => bail!(problem),
            other => bail!("unexpected response from the sandbox: {other:?}"),
        };
        links.retain(|link| chosen.contains(&(link.from.clone(), link.to.clone())));
        output.print(&links, || render(&links))
    }

    /// None = only show the links.
    fn faults(&self) -> Option<Faults> {
        let faults = Faults {
            resets: false,
            is_cut: self.partition,
            delay_ms: self.delay.map_or(0, |delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)),
            loss_per_million: self.loss.unwrap_or(0),
            bytes_per_second: self.bandwidth,
        };
        (self.heal || !faults.is_none()).then_some(faults)
    }

    /// The directions to change.
    fn chosen(&self, regions: &Regions) -> Result<Vec<(RegionName, RegionName)>, WrongUsage> {
        let names = regions.names();
        if names.len() < 2 {
            return Err(WrongUsage(format!(
                "this sandbox has only one region, {regions}, so it has no links"
            )));
        }
        if self.a.is_some() && self.a == self.b {
            return Err(WrongUsage("a link needs two different regions".to_owned()));
        }
        let all = names.iter().flat_map(|from| names.iter().map(move |to| (from.clone(), to.clone())));
        let is_meant = |(from, to): &(RegionName, RegionName)| {
            let joins = |a: &Option<RegionName>, b: &Option<RegionName>| {
                a.as_ref().is_none_or(|a| a == from) && b.as_ref().is_none_or(|b| b == to)
            };
            from != to && (joins(&self.a, &self.b) || (!self.one_way && joins(&self.b, &self.a)))
        };
        Ok(all.filter(is_meant).collect())
    }
}

/// The faults of a link, for people.
pub fn state(faults: &Faults) -> String {
    let mut words = Vec::new();
    if faults.is_cut {
        words.push("cut".to_owned());
    }
    if faults.resets {
        words.push("resets".to_owned());
    }
    if faults.delay_ms > 0 {
        words.push(format!("+{} ms", faults.delay_ms));
    }
    if faults.loss_per_million > 0 {
        words.push(format!("{} % lost", f64::from(faults.loss_per_million) / 1e4));
    }
    if let Some(rate) = faults.bytes_per_second {
        words.push(format!("{} Mbit/s", rate.get() as f64 * 8.0 / 1e6));
    }
    if words.is_empty() { "ok".to_owned() } else { words.join(", ") }
}

fn render(links: &[LinkReport]) -> String {
    let head = ["FROM", "TO", "ROUND TRIP", "STATE", "CONNECTIONS", "CARRIED", "LOST", "WAITING"];
    let row = |link: &LinkReport| {
        [
            link.from.to_string(),
            link.to.to_string(),
            format!("{:.0} ms", link.round_trip_us as f64 / 1e3),
            state(&link.faults),
            link.connections.to_string(),
            format!("{:.1} MB", link.bytes_total as f64 / 1e6),
            link.lost_total.to_string(),
            format!("{} B", link.bytes_in_flight),
        ]
    };
    table(head, links.iter().map(row))
}

fn delay(text: &str) -> Result<Duration, String> {
    let delay = duration::parse_some(text)?;
    if delay <= DELAY_MAX { Ok(delay) } else { Err(format!("must be at most {} s", DELAY_MAX.as_secs())) }
}

/// Percent as typed, in millionths.
fn loss(text: &str) -> Result<u32, &'static str> {
    let percent: f64 = text.trim_end_matches('%').trim().parse().map_err(|_| LOSS)?;
    // With more loss nothing would get through; use `--partition` for that.
    if (0.0001..=LOSS_PERCENT_MAX).contains(&percent) {
        Ok((percent * 1e4).round() as u32)
    } else {
        Err(LOSS)
    }
}

/// Bits as typed, bytes as counted.
fn bandwidth(text: &str) -> Result<NonZeroU64, &'static str> {
    let unit = text.trim_start_matches(|digit: char| digit.is_ascii_digit());
    let bits = UNITS.iter().find(|(name, _)| *name == unit).map(|(_, bits)| *bits).ok_or(BANDWIDTH)?;
    let digits = text.strip_suffix(unit).unwrap_or_default();
    let number: u64 = digits.parse().map_err(|_| BANDWIDTH)?;
    let bytes = number.checked_mul(bits).ok_or(BANDWIDTH)? / 8;
    NonZeroU64::new(bytes).ok_or(BANDWIDTH)
}

const UNITS: [(&str, u64); 3] = [("kbit", 1_000), ("mbit", 1_000_000), ("gbit", 1_000_000_000)];
const BANDWIDTH: &str = "must be a whole number with kbit, mbit or gbit, such as 10mbit";
const LOSS: &str = "must be a percentage above 0 and at most 90, such as 5 or 0.1";
/// Nobody waits longer for a response.
const DELAY_MAX: Duration = Duration::from_secs(60);
const LOSS_PERCENT_MAX: f64 = 90.0;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Layout;

    fn link(words: &str) -> Links {
        use clap::{Args as _, FromArgMatches};
        let command = Links::augment_args(clap::Command::new("link"));
        let words = std::iter::once("link").chain(words.split_whitespace());
        Links::from_arg_matches(&command.try_get_matches_from(words).unwrap()).unwrap()
    }

    fn chosen(words: &str) -> Vec<String> {
        let regions = Layout::new(0, "a,b,c".parse().unwrap()).regions;
        let links = link(words).chosen(&regions).unwrap();
        links.iter().map(|(from, to)| format!("{from}{to}")).collect()
    }

    #[test]
    fn links_are_chosen_by_their_ends() {
        assert_eq!(chosen("").len(), 6);
        assert_eq!(chosen("b"), ["ab", "ba", "bc", "cb"]);
        assert_eq!(chosen("a c"), ["ac", "ca"]);
        assert_eq!(chosen("c a --one-way --partition"), ["ca"]);
    }

    #[test]
    fn a_link_needs_two_ends() {
        let three = Layout::new(0, "a,b,c".parse().unwrap()).regions;
        assert!(link("a a").chosen(&three).unwrap_err().to_string().contains("two different"));
        let one = Layout::new(0, "a".parse().unwrap()).regions;
        assert!(link("").chosen(&one).unwrap_err().to_string().contains("one region"));
    }

    #[test]
    fn faults_that_are_not_given_are_removed() {
        assert_eq!(link("a b").faults(), None);
        assert_eq!(link("a b --heal").faults(), Some(Faults::default()));
        let faults = link("a b --delay 100ms --loss 0.5% --bandwidth 8mbit").faults().unwrap();
        assert_eq!(state(&faults), "+100 ms, 0.5 % lost, 8 Mbit/s");
        assert_eq!((faults.loss_per_million, faults.bytes_per_second.unwrap().get()), (5_000, 1_000_000));
        assert_eq!(state(&link("--partition").faults().unwrap()), "cut");
    }

    #[test]
    fn impossible_numbers_are_refused() {
        for bad in ["", "0", "-1", "91", "100%", "nan", "inf", "many"] {
            assert!(loss(bad).is_err(), "{bad}");
        }
        for bad in ["", "10", "mbit", "0mbit", "7bit", "1.5mbit", "99999999999999999999gbit", "4kbyte"] {
            assert!(bandwidth(bad).is_err(), "{bad}");
        }
        assert_eq!((delay("60s").is_ok(), delay("61s").is_ok(), delay("0").is_ok()), (true, false, false));
    }
}
