//! Why a driver has failed. Operators see the whole chain, so it contains no secret and no URL of a webhook.

use std::sync::Arc;
use std::time::Duration;
use types::SecretName;
use types::intent::scaler::Aws;

/// It is shared, because a driver repeats its last error until it tries again.
type Cause = Arc<dyn std::error::Error + Send + Sync>;

#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    #[error("this build of rhumb lacks the feature `{0}`; run the voters with a build that has it")]
    Feature(&'static str),
    #[error("no response within {} s; check the network between the voters and the scaler", .0.as_secs())]
    Timeout(Duration),
    #[error("cannot reach {service}")]
    Unreachable { service: &'static str, source: Cause },
    #[error("cannot read the response of {service}")]
    Unreadable { service: &'static str, source: Cause },
    #[error("{0} is not supported")]
    Unsupported(&'static str),

    #[error("cannot load the voter's kubeconfig; check KUBECONFIG and the scaler's `context`")]
    Kubeconfig(#[source] Cause),
    #[error(
        "cannot get credentials for Kubernetes; check the token file or the `exec` command in the kubeconfig"
    )]
    KubernetesCredentials,
    #[error("Kubernetes rejected the request to {doing} with status {status}: {message}{}", kubernetes_fix(*.status))]
    Kubernetes { doing: &'static str, status: u16, message: String, retry_after: Option<Duration> },
    #[error("its status has no pod selector; check that its controller is running")]
    NoSelector,

    #[error("{0}")]
    AwsSetting(&'static str),
    #[error(
        "cannot get AWS credentials; give the voters a role, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    )]
    AwsCredentials(#[source] Cause),
    #[error("AWS rejected {action} with {code}: {message}{}", aws_fix(.action, .code))]
    Aws { action: &'static str, code: String, message: String },
    #[error("{} has no group {}; create it, or correct the scaler's `group` and `region`", .0.region, .0.group)]
    NoGroup(Aws),

    #[error(
        "cannot get credentials for Google Cloud; give the voters a service account, or its key in GOOGLE_SERVICE_ACCOUNT_KEY"
    )]
    GoogleCredentials(#[source] Cause),
    #[error(
        "cannot get credentials for Azure; give the voters a managed identity and its AZURE_CLIENT_ID, or also AZURE_TENANT_ID and AZURE_CLIENT_SECRET"
    )]
    AzureCredentials(#[source] Cause),
    #[error("{0} is not an http:// or https:// URL")]
    Endpoint(&'static str),
    /// `action` is the permission that the request needs.
    #[error("{cloud} rejected {action} with {code}: {message}{}", cloud_fix(*.status, .code))]
    Cloud {
        cloud: &'static str,
        action: &'static str,
        status: u16,
        code: String,
        message: String,
        retry_after: Option<Duration>,
    },
    #[error("the deletion of instances has failed: {0}")]
    NotDeleted(String),

    #[error("set {0} in the environment of voters to `whsec_` and at least 24 bytes in base64")]
    WebhookSecret(SecretName),
    #[error("the webhook's `url` is not an http:// or https:// URL")]
    WebhookUrl,
    #[error("the webhook responded with status {status}{}: {excerpt:?}", webhook_fix(*.status))]
    Webhook { status: u16, excerpt: String, retry_after: Option<Duration> },
}

impl Error {
    pub(crate) fn unreachable(
        service: &'static str,
        source: impl std::error::Error + Send + Sync + 'static,
    ) -> Self {
        Self::Unreachable { service, source: Arc::new(source) }
    }

    /// `Some` if the platform is throttling, also if it does not say for how long.
    pub(crate) fn pause_asked(&self) -> Option<Duration> {
        let (is_throttled, retry_after) = match self {
            Self::Webhook { retry_after, .. } => (false, *retry_after),
            Self::Aws { code, .. } => (THROTTLED.contains(&code.as_str()), None),
            Self::Kubernetes { status, retry_after, .. } => (*status == 429, *retry_after),
            Self::Cloud { status, code, retry_after, .. } => {
                (*status == 429 || THROTTLED.contains(&code.as_str()), *retry_after)
            }
            _ => (false, None),
        };
        retry_after.or(is_throttled.then_some(Duration::ZERO))
    }
}

fn kubernetes_fix(status: u16) -> &'static str {
    match status {
        401 => "; renew the credentials in the voters' kubeconfig",
        403 => "; grant the voters the Role in packaging/kubernetes/rbac.yaml",
        404 => {
            "; create it (a LeaderWorkerSet also needs its CRD), or correct the scaler's name and `namespace`"
        }
        _ => "",
    }
}

fn aws_fix(action: &str, code: &str) -> String {
    match code {
        "AccessDenied" => format!("; allow autoscaling:{action} in the voters' IAM policy"),
        "InvalidClientTokenId" | "ExpiredToken" | "SignatureDoesNotMatch" => {
            "; check the voters' AWS credentials and clocks".to_owned()
        }
        _ => String::new(),
    }
}

fn cloud_fix(status: u16, code: &str) -> &'static str {
    match status {
        _ if THROTTLED.contains(&code) => "",
        401 => "; check the voters' credentials and clocks",
        403 => "; grant the voters that permission",
        404 => "; create it, or correct the names in the scaler",
        _ => "",
    }
}

fn webhook_fix(status: u16) -> &'static str {
    match status {
        300..=399 => " (redirects are not followed; set `url` to the final address)",
        401 | 403 => " (check that it has the same secret as the voters)",
        409 => " (it knows a newer revision; check that no other cluster calls it)",
        _ => "",
    }
}

/// The codes of AWS, and those of Google, which come with status 403.
const THROTTLED: [&str; 4] =
    ["Throttling", "RequestLimitExceeded", "rateLimitExceeded", "userRateLimitExceeded"];
