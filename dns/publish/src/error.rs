//! Why a snapshot was not published. Operators see the whole chain, so it contains no secret and no URL of a webhook.

use outbound::webhook::{PostError, SetupError};
use std::sync::Arc;
use std::time::Duration;
use types::RegionName;

type Cause = Arc<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("this build of rhumb lacks the feature `{0}`; run the voters with a build that has it")]
    Feature(&'static str),
    #[error("no response from {service} within {} s", .limit.as_secs())]
    Timeout { service: &'static str, limit: Duration },

    #[error("there is no edge to publish; the records stay as they are")]
    NoEdges,
    #[error("the region {0} has edges but no place on Earth")]
    NoPlace(RegionName),
    #[error("cannot publish {name}: a name must be {domain} or below it, and not below edges.{domain}")]
    Name { name: String, domain: String },
    #[error(
        "{name} has a record of type {kind} that Rhumb did not create; delete it, or choose another name"
    )]
    Clash { name: String, kind: String },

    #[error("{0}")]
    AwsSetting(&'static str),
    #[error(
        "cannot get AWS credentials; give the voters a role, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    )]
    AwsCredentials(#[source] Cause),
    #[error("cannot reach Route 53")]
    AwsUnreachable(#[source] Cause),
    #[error("cannot read the response of Route 53 to {action}: {why}")]
    AwsUnreadable { action: &'static str, why: String },
    #[error("Route 53 rejected {action} with {code}: {message}{}", aws_fix(.action, .code))]
    Aws { action: &'static str, code: String, message: String },

    #[error(transparent)]
    WebhookSetup(SetupError),
    #[error(transparent)]
    Webhook(PostError),
}

impl Error {
    /// How long to wait before the next call, if the provider is throttling. At most an hour.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Webhook(PostError::Rejected { retry_after, .. }) => {
                retry_after.map(|pause| pause.min(PAUSE_MAX))
            }
            _ => self.is_throttled().then_some(THROTTLED_PAUSE),
        }
    }

    pub(crate) fn is_throttled(&self) -> bool {
        const CODES: [&str; 3] = ["Throttling", "ThrottlingException", "PriorRequestNotComplete"];
        matches!(self, Self::Aws { code, .. } if CODES.contains(&code.as_str()))
    }
}

fn aws_fix(action: &str, code: &str) -> String {
    match code {
        "AccessDenied" => format!("; allow route53:{action} in the voters' IAM policy"),
        "InvalidClientTokenId" | "ExpiredToken" | "SignatureDoesNotMatch" => {
            "; check the voters' AWS credentials and clocks".to_owned()
        }
        _ => String::new(),
    }
}

/// Route 53 names no time. Its limit is for the whole account, so other clients need room too.
const THROTTLED_PAUSE: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(3600);
