//! Gets a response from any voter. A slow one is not given up when the next is asked: over long or busy links every
//! voter is slow, and to start again and again would never finish.

use super::{OperatorError, too_late};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::collections::{BTreeSet, VecDeque};
use std::error::Error;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tonic::{Code, Status};

/// Calls the voters by their numbers: the next one as soon as a call fails, or has taken `hedge_after`. `refusal` says why a
/// voter has refused the caller's certificate.
pub(super) async fn first_response<T, F: Future<Output = Result<T, Status>>>(
    voters: usize,
    hedge_after: Duration,
    mut call: impl FnMut(usize) -> F,
    refusal: impl Fn(usize) -> Option<String>,
) -> Result<T, OperatorError> {
    if voters == 0 {
        return Err(OperatorError::NoVoter(Status::unavailable("no voters are configured")));
    }
    let mut next = Instant::now();
    let deadline = next + ASK_MAX;
    let (mut idle, mut open) =
        (VecDeque::from_iter((0..voters).map(|it| (it, next))), FuturesUnordered::new());
    let (mut last, mut refused, mut older) = (None, BTreeSet::new(), BTreeSet::new());
    // To try again does not change a certificate.
    while refused.len() < voters {
        let due = idle.front().map_or(deadline, |(_, rested)| next.max(*rested).min(deadline));
        let (voter, status): (usize, Status) = tokio::select! {
            Some((voter, result)) = open.next() => match result {
                Ok(response) => return Ok(response),
                Err(status) => (voter, status),
            },
            () = sleep_until(due) => {
                let Some((voter, _)) = idle.pop_front().filter(|_| due < deadline) else { break };
                open.push(call(voter).map(move |result| (voter, result)));
                next = Instant::now() + hedge_after;
                continue;
            }
        };
        if is_worth_another(status.code()) {
            keep(&mut last, status);
        } else if status.code() != Code::Unimplemented {
            return Err(OperatorError::Denied(status));
        } else if older.insert(voter) && older.len() == voters {
            let why = "all voters run an older release, which does not know it; update them first";
            return Err(OperatorError::Denied(Status::unimplemented(why)));
        }
        if let Some(reason) = refusal(voter) {
            refused.insert(voter);
            last = Some(Status::unauthenticated(reason));
        }
        next = Instant::now();
        idle.push_back((voter, next + RETRY_AFTER));
    }
    // A refused certificate can look like silence.
    let unanswered = || (0..voters).find_map(refusal).map_or_else(too_late, Status::unauthenticated);
    Err(OperatorError::NoVoter(last.unwrap_or_else(unanswered)))
}

/// Whether the voter or the connection failed, so that another voter may succeed.
pub(super) fn is_worth_another(code: Code) -> bool {
    matches!(
        code,
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Aborted
            | Code::ResourceExhausted
            | Code::Unknown
            | Code::Internal
    )
}

/// Whether a voter sent this. Failed connections have another error as their source.
pub(super) fn is_from_voter(status: &Status) -> bool {
    status.code() == Code::Unavailable && status.source().is_none()
}

/// Keeps the failure that explains most: what a voter says, not the silence of the others.
fn keep(last: &mut Option<Status>, status: Status) {
    if is_from_voter(&status) || !last.as_ref().is_some_and(is_from_voter) {
        *last = Some(status);
    }
}

/// Longer than an election takes around the world, even after a split vote.
pub(super) const ASK_MAX: Duration = Duration::from_secs(8);
const RETRY_AFTER: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::{SILENT, UNABLE};
    use std::io;

    /// Each voter takes some milliseconds, and then ends with a code. Returns the number of the one that answered or the
    /// error, the milliseconds until then, and the number of calls.
    async fn asked(voters: &[(u64, Code)]) -> (String, u128, usize) {
        let (began, mut calls) = (Instant::now(), 0);
        let call = |voter: usize| {
            calls += 1;
            let (takes, code) = voters[voter];
            let result = if code == Code::Ok { Ok(voter) } else { Err(Status::new(code, "no leader")) };
            tokio::time::sleep(Duration::from_millis(takes)).map(|()| result)
        };
        let said = match first_response(voters.len(), Duration::from_secs(2), call, |_| None).await {
            Ok(voter) => voter.to_string(),
            Err(error) => error.to_string(),
        };
        (said, began.elapsed().as_millis(), calls)
    }

    #[tokio::test(start_paused = true)]
    async fn slow_voters_may_finish_while_others_are_asked() {
        let (silent, dead) = ((60_000, Code::Ok), (0, Code::Unknown));
        assert_eq!(asked(&[(3_000, Code::Ok); 3]).await, ("0".into(), 3_000, 2));
        assert_eq!(asked(&[silent, dead, (10, Code::Ok)]).await, ("2".into(), 2_010, 3));
        assert_eq!(asked(&[silent; 3]).await, (SILENT.into(), 8_000, 3));
        // A voter waits four seconds for a leader before it says that there is none.
        assert_eq!(asked(&[(4_000, Code::Unavailable), silent]).await.0, UNABLE);
        assert_eq!(asked(&[dead, silent]).await.2, 2 + 60, "a dead voter is called ten times a second");
        assert_eq!(asked(&[(0, Code::Unimplemented); 3]).await.2, 3);
    }

    #[test]
    fn what_a_voter_says_explains_more_than_silence() {
        let refused = Status::from_error(Box::new(io::Error::from(io::ErrorKind::ConnectionRefused)));
        let mut last = None;
        keep(&mut last, refused.clone());
        assert_eq!(OperatorError::NoVoter(last.clone().unwrap()).to_string(), SILENT);
        keep(&mut last, Status::unavailable("no leader is known"));
        keep(&mut last, refused);
        keep(&mut last, too_late());
        let last = last.unwrap();
        assert_eq!(last.message(), "no leader is known");
        assert_eq!(OperatorError::NoVoter(last).to_string(), UNABLE);
    }
}
