//! Tells a receiver the whole snapshot, so that it can update any DNS provider or load balancer.

use crate::{Error, Snapshot};
use outbound::webhook::{Webhook, message_id};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Posts the snapshot as JSON. The secret is `whsec_` and a key in base64, as for the webhook of a scaler.
pub async fn to_webhook(url: &str, secret: &str, snapshot: &Snapshot) -> Result<(), Error> {
    let webhook = Webhook::new(url, secret).map_err(Error::WebhookSetup)?;
    let json = serde_json::to_string(snapshot).expect("a snapshot has no map");
    let now = SystemTime::now();
    // Receivers drop ids that they have seen, and an earlier snapshot returns when an edge recovers.
    let id = message_id(&format!("{}{json}", now.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()));
    let posted = tokio::time::timeout(POST_MAX, webhook.post(&id, &json, now)).await;
    posted.map_err(|_| Error::Timeout { service: "the webhook", limit: POST_MAX })?.map_err(Error::Webhook)
}

/// The specification recommends 15 to 30 s.
const POST_MAX: Duration = Duration::from_secs(15);

#[cfg(test)]
mod tests;
