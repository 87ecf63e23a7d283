//! Remembers how the engines of this node have ended. An edge that has lost a request cannot tell a crash, which the
//! request may have caused, from a kill.

use super::Server;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::Instant;
use types::fleet::{Exit, ExitCause};
use types::{Engine, NodeName};

#[derive(Default)]
pub(crate) struct Exits(Mutex<VecDeque<(NodeName, Instant, Exit)>>);

impl Exits {
    pub(crate) fn add(&self, server: &Server, cause: ExitCause) {
        let last_request =
            server.last_request.lock().take().and_then(|id| Some(id.to_str().ok()?.to_owned()));
        let mut exits = self.0.lock();
        let number = exits.back().and_then(|(.., last)| last.number).unwrap_or(0) + 1;
        let exit = Exit { number: Some(number), age_ms: 0, cause, last_request };
        if exits.len() == EXITS_MAX {
            exits.pop_front();
        }
        exits.push_back((server.name.clone(), Instant::now(), exit));
    }

    pub(crate) fn list(&self, server: &str) -> Vec<Exit> {
        let exit = |(_, at, exit): &(_, Instant, Exit)| Exit {
            age_ms: at.elapsed().as_millis() as u64,
            ..exit.clone()
        };
        self.0.lock().iter().filter(|(name, ..)| name.as_str() == server).map(exit).collect()
    }

    pub(crate) fn crashes(&self, server: &NodeName) -> u32 {
        self.0
            .lock()
            .iter()
            .filter(|(name, _, exit)| name == server && exit.cause != ExitCause::Killed)
            .count() as u32
    }
}

/// `status` is an `ExitStatus` in words. A shell exits with 128 plus the signal that has ended its child.
pub(crate) fn cause(engine: Engine, status: &str, log: impl Fn() -> String) -> ExitCause {
    let number = |start| status.strip_prefix(start)?.split(' ').next()?.parse::<i32>().ok();
    let code = number("exit status: ");
    match number("signal: ").or(code.map(|code| code - 128).filter(|signal| *signal > 0)) {
        Some(SIGKILL) if has_killed_itself(engine, log) => ExitCause::Crashed,
        Some(signal) if SIGNALS_OF_OTHERS.contains(&signal) => ExitCause::Killed,
        Some(_) => ExitCause::Crashed,
        None if code.is_some_and(|code| code != 0) => ExitCause::Crashed,
        None => ExitCause::Unknown,
    }
}

/// Only the log tells that from a kill by others. Without one it counts as a crash, since a missed crash costs more.
fn has_killed_itself(engine: Engine, log: impl Fn() -> String) -> bool {
    let words = engine.demands().words_before_own_kill;
    if words.is_empty() {
        return false;
    }
    let log = log();
    log.trim().is_empty() || words.iter().any(|words| log.contains(words))
}

const SIGKILL: i32 = 9;
/// HUP, INT, QUIT, KILL and TERM. No fault of a process raises these.
const SIGNALS_OF_OTHERS: [i32; 5] = [1, 2, 3, 9, 15];
const EXITS_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    #[test]
    fn a_kill_from_outside_is_no_crash() {
        use ExitCause::{Crashed, Killed, Unknown};
        let (code, dumped) = (|code: i32| code << 8, 0x80);
        let statuses = [9, 15, code(137), code(143), 6 | dumped, 11, code(1), code(134), code(255), code(0)];
        let causes =
            statuses.map(|raw| cause(Engine::Vllm, &ExitStatus::from_raw(raw).to_string(), String::new));
        assert_eq!(
            causes,
            [Killed, Killed, Killed, Killed, Crashed, Crashed, Crashed, Crashed, Crashed, Unknown]
        );
        let of_sglang =
            [(9, "SIGQUIT received. signum=None"), (code(137), ""), (9, "GET /metrics"), (15, "")].map(
                |(raw, log)| cause(Engine::Sglang, &ExitStatus::from_raw(raw).to_string(), || log.to_owned()),
            );
        assert_eq!(of_sglang, [Crashed, Crashed, Killed, Killed]);
    }
}
