//! How a call of the admin API fails, and what the user can do about it.

use crate::protocol::Diagnostic;
use serde::Deserialize;

#[derive(Debug, Clone)]
pub enum Error {
    /// No voter has served the request. It has one line for each address.
    Unreachable(String),
    /// No address has a certificate that the CA has signed for it. It has one line for each.
    Untrusted(String),
    Rejected(Rejection),
    /// The response is not what this release expects.
    Unreadable(String),
    /// It has the id of the request.
    NotApproved(String),
    Interrupted,
}

/// The `error` of a response.
#[derive(Debug, Clone, Deserialize)]
pub struct Rejection {
    pub code: String,
    pub message: String,
    pub approval: Option<String>,
    /// As JSON, since a newer cluster may have more reasons.
    #[serde(default)]
    pub faults: Vec<serde_json::Value>,
}

impl Error {
    /// The API's code, such as `not_found`. Empty if no voter has rejected the request.
    pub fn code(&self) -> &str {
        if let Self::Rejected(rejection) = self { &rejection.code } else { "" }
    }
}

impl From<Error> for Diagnostic {
    fn from(error: Error) -> Self {
        let (summary, cause, advice) = match error {
            Error::Unreachable(causes) => (
                "cannot reach the cluster",
                causes,
                "Check `addresses`, that a majority of the voters is up, and that they have `[api]` in their settings. \
                 Apply again then: a change that was made nevertheless is not made twice.",
            ),
            Error::Untrusted(causes) => (
                "cannot verify the cluster's certificate",
                causes,
                "Set `ca_certificate` or RHUMB_API_CA_FILE to this cluster's ca.pem, and use an address from \
                 `rhumb cluster voter list` or from `[api] names`.",
            ),
            Error::Rejected(Rejection { code, message, .. }) => match code.as_str() {
                "missing_token" | "invalid_token" | "expired_token" => {
                    ("the cluster does not accept the API token", message, NEW_TOKEN)
                }
                "permission_denied" => ("the API token does not allow this", message, NEW_TOKEN),
                "upgrade_required" => ("the cluster is too old for this", message, UPGRADE),
                // The provider has checked the same names.
                _ if ["unknown field", "unknown variant", "no such path"]
                    .iter()
                    .any(|it| message.contains(it)) =>
                {
                    ("the cluster is too old for this", message, UPGRADE)
                }
                "conflict" if message.starts_with("key/") && message.contains("was removed") => (
                    "this key was revoked",
                    message,
                    "It may have leaked, so it stays revoked. Use a new secret.",
                ),
                "conflict" if message.contains("is used by") => (
                    "this is still in use",
                    message,
                    "Terraform destroys before it updates. Keep this resource, and add its successor next to it; remove \
                     it in a second apply.",
                ),
                _ => ("the cluster has rejected the request", message, ""),
            },
            Error::Unreadable(cause) => (
                "cannot read the cluster's response",
                cause,
                "If `addresses` are those of voters, install the provider of the release that the cluster runs.",
            ),
            Error::NotApproved(id) => (
                "the change needs approval",
                format!("A second operator has to run `rhumb access approval give {id}`."),
                "Apply again after that, or raise `approval_timeout` to wait for it.",
            ),
            Error::Interrupted => ("interrupted", "Apply again to continue.".to_owned(), ""),
        };
        Self::new(summary, format!("{cause}\n\n{advice}").trim_end())
    }
}

const NEW_TOKEN: &str = "`rhumb access api-token create terraform --level operator --scope cluster` prints a token for \
                         RHUMB_API_TOKEN. `rhumb_cluster` and `rhumb_join_token` need `--level admin`.";
const UPGRADE: &str = "Upgrade it with `rhumb host upgrade`, or leave this out of the configuration.";
