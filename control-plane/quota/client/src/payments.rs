//! Pays what an edge has spent while no voter answered.

use crate::AllocatorClient;
use crate::wire::amount_to_wire;
use client::addresses::VoterAddress;
use client::dial::Dialer;
use parking_lot::Mutex;
use proto::v1;
use proto::v1::quota_client::QuotaClient;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};
use types::Backoff;

/// `current` is the voter that the edge asks for credit. Never returns.
pub(super) async fn keep_paying(
    dialer: &Dialer,
    current: &Mutex<Option<VoterAddress>>,
    client: &impl AllocatorClient,
) {
    let mut failures = 0_u32;
    loop {
        let payment = client.next_payment();
        let Some(voter) = current.lock().clone().filter(|_| !payment.is_empty()) else {
            sleep(PAUSE).await;
            continue;
        };
        let mut service = QuotaClient::new(dialer.shared_channel(&voter));
        let call = service.pay(v1::QuotaPayment { debts: payment.iter().map(amount_to_wire).collect() });
        match timeout(PAID_WITHIN, call).await.unwrap_or_else(|_| Err(crate::silent())) {
            Ok(_) => {
                client.paid(&payment);
                failures = 0;
            }
            Err(status) => {
                if !is_transient(&status) {
                    client.payment_rejected();
                }
                tracing::warn!(voter = %voter.address, %status, "cannot charge what was spent of budgets without a voter");
                sleep(RETRY.delay(failures)).await;
                failures = failures.saturating_add(1);
            }
        }
    }
}

/// A broken connection is `Unknown`.
fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Unknown | Code::DeadlineExceeded | Code::Cancelled)
}

const PAUSE: Duration = Duration::from_millis(250);
/// Longer than a voter tries to write.
const PAID_WITHIN: Duration = Duration::from_secs(30);
/// Slow, because a call that has failed may have been charged. The leader reserves the debts meanwhile.
const RETRY: Backoff = Backoff { first: Duration::from_secs(2), max: Duration::from_secs(600) };
