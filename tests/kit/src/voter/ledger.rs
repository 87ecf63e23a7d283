//! Counts the usage that edges report.

use super::Voter;
use crate::eventually;
use proto::v1;
use std::collections::BTreeMap;
use tonic::Status;
use types::roll_up::{LogId, RollUp, RollUpRefusal, RolledUp, Sums, UsageLine};

#[derive(Debug, Clone, Default)]
pub struct Counted {
    /// The last record that was counted, of each log.
    pub logs: BTreeMap<LogId, u64>,
    pub lines: Vec<UsageLine>,
    is_unavailable: bool,
    /// A log that is rejected as another edge's.
    rejected: Option<LogId>,
}

impl Voter {
    pub fn accept_usage(&self, accepts: bool) {
        self.ledger.lock().unwrap().is_unavailable = !accepts;
    }

    pub fn reject_usage(&self, log: LogId) {
        self.ledger.lock().unwrap().rejected = Some(log);
    }

    pub fn counted(&self) -> Counted {
        self.ledger.lock().unwrap().clone()
    }

    /// Waits until the ledger has counted at least this many requests.
    pub async fn until_counted(&self, requests: u64) -> Counted {
        eventually(&format!("{requests} requests are counted"), async || {
            let counted = self.counted();
            if counted.totals().requests >= requests { Ok(counted) } else { Err(counted.totals()) }
        })
        .await
    }

    pub(super) fn serve_ledger(&self) {
        let ledger = self.ledger.clone();
        self.on("Metering/RollUp", move |caller, request: v1::RollUpRequest| {
            let roll_up = RollUp::try_from(request).unwrap();
            assert_eq!((&roll_up.edge.region, &roll_up.edge.name), (&caller.region, &caller.name));
            assert!(roll_up.first <= roll_up.last, "{roll_up:?}");
            let mut ledger = ledger.lock().unwrap();
            if ledger.is_unavailable {
                return Err(Status::unavailable("on purpose"));
            }
            Ok(vec![v1::RollUpReply::from(&ledger.count(roll_up))])
        });
    }
}

impl Counted {
    pub fn totals(&self) -> Sums {
        let mut totals = Sums::default();
        self.lines.iter().for_each(|line| totals.add(&line.sums));
        totals
    }

    fn count(&mut self, roll_up: RollUp) -> RolledUp {
        if self.rejected == Some(roll_up.log) {
            return RolledUp::Refused(RollUpRefusal::OtherEdge("us-east/e2".parse().unwrap()));
        }
        let counted = self.logs.entry(roll_up.log).or_default();
        if roll_up.last <= *counted {
            return RolledUp::Repeated { last: *counted };
        }
        if roll_up.first != *counted + 1 {
            return RolledUp::Expected { next: *counted + 1 };
        }
        *counted = roll_up.last;
        self.lines.extend(roll_up.lines);
        RolledUp::Applied { last: roll_up.last }
    }
}
