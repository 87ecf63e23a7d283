//! Draws from the ledger what an edge has spent while it was alone. That needs no credit, since it was reserved.

use super::Quota;
use ::quota::allowance::PAID_AT_ONCE_MAX;
use ::quota::drawn::Drawn;
use ::quota::{CREDIT_MAX, LimitId, LimitSpec, Window};
use metering::{Command, Reply};
use tonic::Status;
use types::{Draw, UnixMs};

impl Quota {
    pub(super) async fn draw_debts(&self, debts: Vec<(LimitId, Drawn)>) -> Result<(), Status> {
        if debts.len() > PAID_AT_ONCE_MAX {
            return Err(Status::invalid_argument(format!("a payment has at most {PAID_AT_ONCE_MAX} debts")));
        }
        let unavailable = |error| Status::unavailable(types::error::chain(&error));
        // A write that fails may take effect later, so it is tried only while a majority responds.
        self.0.metering.catch_up().await.map_err(unavailable)?;
        let today = raft::now();
        let specs = self.specs(debts.iter().map(|(limit, _)| limit), today);
        let draws = Vec::from_iter(
            debts.into_iter().zip(specs).filter_map(|(debt, spec)| self.draw_for(debt, spec, today)),
        );
        if draws.is_empty() {
            return Ok(());
        }
        match self.0.metering.write(Command::Draw(draws)).await.map_err(unavailable)? {
            Reply::Drawn { .. } => Ok(()),
            other => Err(Status::internal(format!("the ledger has rejected it: {other:?}"))),
        }
    }

    /// `None` if its day or month is over. A limit that was removed is charged too, since it may be set again.
    fn draw_for(
        &self,
        (limit, debt): (LimitId, Drawn),
        spec: Option<LimitSpec>,
        today: UnixMs,
    ) -> Option<Draw> {
        let window = Window::for_limit(limit.limit, today).filter(|window| window.number == debt.window)?;
        let amount = debt.amount.unsigned_abs();
        let draw = Draw {
            limit,
            window: window.number,
            since_hour: window.since_hour(),
            amount,
            most: CREDIT_MAX.unsigned_abs(),
        };
        // A stock that becomes overdrawn is counted again from recorded usage, which lacks that of this edge.
        let drawn = self.0.metering.state().drawn_before(&draw);
        let capacity = spec.map(|spec| spec.capacity.unsigned_abs()).filter(|capacity| drawn <= *capacity);
        Some(Draw { most: capacity.unwrap_or(draw.most), ..draw })
    }
}
