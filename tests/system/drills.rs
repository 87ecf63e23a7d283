//! The drills that gate CI, and what the runner promises itself. `make drills` runs all drills.

use crate::world::{LONG, World, eventually, interrupt, is_alive, kill, rhumb, stderr, terminate};
use serde_json::{Value, json};
use std::process::{Child, Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tempfile::TempDir;

macro_rules! gate {
    ($($drill:ident)*) => {$(
        #[test]
        fn $drill() {
            passes(&stringify!($drill).replace('_', "-"));
        }
    )*};
}

mod gate {
    use super::passes;

    gate! {
        region_loss region_blackout everything_restarts majority_lost rolling_restart
        half_streams link_resets residency region_drain noisy_tenant
    }
}

/// Two drills at a time would starve each other. Nextest knows that from its configuration, but `cargo test` does not.
fn alone() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An invalid run shows nothing, so it is repeated, and never passes. One that fails is not repeated.
fn passes(drill: &str) {
    let _turn = alone();
    let output = rhumb(&["drill", "run", drill, "--attempts", "3", "--json"]).output().unwrap();
    let mut report = report(&output);
    report["seconds"].take();
    assert!(output.status.success() && report["verdict"] == "passed", "{report:#}\n{}", stderr(&output));
}

fn report(output: &Output) -> Value {
    let printed = serde_json::from_slice::<Value>(&output.stdout).ok().filter(Value::is_array);
    printed.unwrap_or_else(|| panic!("no report: {}", stderr(output)))[0].take()
}

/// A starved host can explain failed requests, which makes a drill invalid. Nothing explains a forbidden region.
#[test]
fn a_drill_fails_without_its_safeguard() {
    let _turn = alone();
    let output =
        rhumb(&["drill", "run", "residency", "--sabotage", "--attempts", "3", "--json"]).output().unwrap();
    let reason = report(&output)["reason"].to_string();
    assert!(output.status.success() && reason.contains("no forbidden region served"), "{reason}");
}

#[test]
fn a_sandbox_in_use_gets_everything_back() {
    let _turn = alone();
    let (world, directory) = (World::start(&[]), TempDir::new().unwrap());
    let drill = |faults: &str| {
        let head = "title = '<b>'\npromise = 'one-record'\nhypothesis = ''\nregions = ['us-east', 'eu-west']\nload.rate = 4";
        let path = directory.path().join("drill.toml");
        std::fs::write(&path, format!("{head}\nfault = [{faults}]")).unwrap();
        let mut command = world.command(&["drill", "run", path.to_str().unwrap(), "--json"]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let ends = |runner: Child| runner.wait_with_output().unwrap();

    let nothing = ends(drill("{kind = 'kill', targets = ['edge/us-east/e9'], at = '1s', for = '1s'}"));
    assert!(nothing.status.code() == Some(2) && stderr(&nothing).contains("matches nothing"), "{nothing:?}");
    let unable = ends(drill("{kind = 'disk-full', targets = ['edge/us-east'], at = '1s', for = '1s'}"));
    assert_eq!((unable.status.code(), &report(&unable)["verdict"]), (Some(5), &json!("skipped")));

    let is_cut = || world.link(&[]).to_string().contains(r#""is_cut":true"#);
    let [agent] = world.pids("region-agent", "eu-west")[..] else { panic!("one agent per region") };
    let is_paused = || std::fs::read_to_string(format!("/proc/{agent}/stat")).unwrap().contains(") T ");
    let all_begun = || is_cut() && is_paused() && world.pids("dns", "eu-west").is_empty();
    let all_over = || !is_cut() && !is_paused() && world.pids("dns", "eu-west").into_iter().any(is_alive);

    let start = |faults: &str, has_begun: &dyn Fn() -> bool| {
        // A drill refuses to start otherwise.
        world.until_healthy(LONG);
        let mut runner = drill(faults);
        let mut has_ended = || runner.try_wait().unwrap().is_some();
        eventually("the faults have begun", LONG, || has_begun() || has_ended());
        assert!(!has_ended(), "{:?}", ends(runner));
        runner
    };

    let runner = start(FOR_AN_HOUR, &all_begun);
    let second = ends(drill(FOR_AN_HOUR));
    assert!(report(&second)["reason"].to_string().contains("another drill is running"), "{second:?}");
    interrupt(runner.id().cast_signed());
    let aborted = ends(runner);
    assert_eq!((aborted.status.code(), &report(&aborted)["reason"]), (Some(3), &json!("interrupted")));
    assert!(all_over());
    assert!(!world.json(&["tenant", "list", "--json"]).to_string().contains("drill-"));

    for (signal, code) in [(terminate as fn(i32), 3), (kill, 6)] {
        let pause = "{kind = 'pause', targets = ['region-agent/eu-west'], at = '1s', for = '1h'}";
        let runner = start(pause, &is_paused);
        signal(injector_of(&runner));
        let ended = ends(runner);
        assert!(ended.status.code() == Some(code) && !is_paused(), "{ended:?}");
    }

    let runner = start(FOR_AN_HOUR, &all_begun);
    kill(runner.id().cast_signed());
    ends(runner);
    eventually("the faults have ended by themselves", LONG, all_over);
}

fn injector_of(runner: &Child) -> i32 {
    let is_injector = |pid: &i32| {
        let read = |name| std::fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
        read("status").contains(&format!("PPid:\t{}\n", runner.id())) && read("cmdline").contains("inject")
    };
    let pids =
        std::fs::read_dir("/proc").unwrap().filter_map(|it| it.ok()?.file_name().to_str()?.parse().ok());
    pids.into_iter().find(is_injector).expect("a fault has an injector")
}

#[test]
fn a_report_overwrites_neither_a_drill_nor_another_report() {
    let directory = TempDir::new().unwrap();
    let (file, text) = (directory.path().join("mine.toml"), rhumb(&["drill", "show", "residency"]).output());
    let text = text.unwrap().stdout;
    std::fs::write(&file, &text).unwrap();
    for options in ["--junit ./mine.toml", "--html same --junit ./same", "--html missing/page", "--html ."] {
        let mut command = rhumb(&["drill", "simulate", "mine.toml"]);
        let output = command.args(options.split(' ')).current_dir(&directory).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{options}: {output:?}");
    }
    assert_eq!((std::fs::read(file).unwrap(), directory.path().read_dir().unwrap().count()), (text, 1));
}

const FOR_AN_HOUR: &str = "
    {kind = 'partition', targets = ['us-east <-> *'], at = '1s', for = '1h'},
    {kind = 'pause', targets = ['region-agent/eu-west'], at = '1s', for = '1h'},
    {kind = 'kill', targets = ['dns/*'], at = '1s', for = '1h'},
";
