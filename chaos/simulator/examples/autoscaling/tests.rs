//! Short runs with an invented load. `tests/bench/autoscaling` has the long ones.

use crate::load::{HOUR_MS, STEADY, Trace};
use crate::rounds;
use crate::world::{Autoscaler, Settings, simulate};
use simulator::autoscaled::Arrival;
use types::intent::Scaling;

fn settings(autoscaler: Autoscaler, minutes: u32) -> Settings {
    let (scaling, seconds) = (Scaling::up_to(64), 60 * minutes);
    Settings {
        autoscaler,
        scaling,
        slots: 8,
        speed: STEADY,
        targets: None,
        start_ms: 60_000,
        round_seconds: 5,
        seconds,
        loss_second: None,
    }
}

fn load(hours: u32) -> Vec<Arrival> {
    Trace::invented(SEED).spread(32.0, hours * HOUR_MS, SEED)
}

#[test]
fn the_planner_is_as_good_as_the_rule_with_fewer_starts_and_near_foresight() {
    let load = load(2);
    let [planner, rule, foresight] = [Autoscaler::Planner, Autoscaler::Rule(85), Autoscaler::Foresight(100)]
        .map(|autoscaler| simulate(&load, settings(autoscaler, 120)).figures(30..115, 8));
    let all = format!("{planner:?}\n{rule:?}\n{foresight:?}");
    assert!(planner.gpu_hours < 1.05 * rule.gpu_hours, "{all}");
    assert!(planner.late_percent < rule.late_percent + 1.0, "{all}");
    assert!((1.0..1.4).contains(&(planner.gpu_hours / foresight.gpu_hours)), "{all}");
    assert!(2 * planner.undone < rule.undone, "{all}");
    assert_eq!(planner.rejected_percent, 0.0, "{all}");
}

#[test]
fn headroom_keeps_more_work_on_time_when_a_region_is_lost_and_runs_repeat() {
    let load = load(1);
    let run = |headroom| {
        let usual = settings(Autoscaler::Planner, 27);
        let scaling = Scaling { headroom, ..usual.scaling };
        simulate(&load, Settings { scaling, start_ms: 180_000, loss_second: Some(22 * 60), ..usual })
    };
    let (without, with) = (run(false), run(true));
    let [late_without, late_with] = [&without, &with].map(|tally| tally.figures(22..25, 8).late_percent);
    assert!(1.5 * late_with < late_without, "{late_with} {late_without}");
    assert!(with == run(true));
}

/// As in the sandbox.
#[test]
fn small_settings_react_within_seconds() {
    for slots in [2, 8] {
        // For the second and third minute, requests of a second keep two and a half replicas busy.
        let times = (60_000..180_000).step_by(400 / slots as usize);
        let load: Vec<_> =
            times.map(|at_ms| Arrival { at_ms, edge: 0, prompt_tokens: 1, output_tokens: 25 }).collect();
        let scaling = Scaling { scale_down_seconds: 10, idle_seconds: Some(20), ..Scaling::up_to(3) };
        let usual = settings(Autoscaler::Planner, 5);
        let tally = simulate(&load, Settings { scaling, slots, start_ms: 300, round_seconds: 1, ..usual });
        let seconds: Vec<u64> = tally.minutes.iter().map(|minute| minute.replica_seconds).take(5).collect();
        assert!(matches!(seconds[1..], [165..=180, 180, 20..=70, 0]), "{slots} slots: {seconds:?}");
        assert_eq!((tally.figures(1..5, slots).rejected_percent, tally.minutes[2].late_ms), (0.0, 0));
    }
}

#[test]
fn the_timed_rounds_do_what_their_labels_say() {
    let started: Vec<usize> = rounds::time(50, 3, 20, 5).iter().map(|round| round.started).collect();
    assert_eq!(started, [60, 0, 0, 2, 10]);
}

const SEED: u64 = 3;
