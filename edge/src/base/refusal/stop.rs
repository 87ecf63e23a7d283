//! Why the handling of a request ends before its response does.

use crate::base::network::client::{BodyError, ClientGone};
use crate::base::refusal::Refusal;
use bytes::Bytes;

pub(crate) enum Stop {
    Refused(Refusal),
    /// The engine refused the request; its response is passed on unchanged.
    Engine {
        status: u16,
        body: Bytes,
    },
    ClientGone,
}

impl Stop {
    /// Whether a guard has stopped the request, so that no other version or model may take it.
    pub(crate) fn is_guards(&self) -> bool {
        use Refusal::{Blocked, GuardBusy, GuardUnavailable, TooMuchText};
        matches!(self, Self::Refused(Blocked(_) | GuardUnavailable | GuardBusy | TooMuchText { .. }))
    }

    /// Whether engines have rejected the request, so that more of them would not have helped.
    pub(crate) fn is_engines_error(&self) -> bool {
        use Refusal::{AfterCrashes, CrashesEngines, NotServed, UnknownModel, UnusableAdapter};
        matches!(
            self,
            Self::Engine { .. }
                | Self::Refused(
                    CrashesEngines
                        | UnusableAdapter
                        | AfterCrashes(_)
                        | NotServed { .. }
                        | UnknownModel { .. }
                )
        )
    }
}

impl<R: Into<Refusal>> From<R> for Stop {
    fn from(refusal: R) -> Self {
        Self::Refused(refusal.into())
    }
}

impl From<BodyError> for Stop {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::Gone => Self::ClientGone,
            BodyError::Stalled => Self::Refused(Refusal::BodyStalled),
            BodyError::TooSlow(time) => Self::Refused(Refusal::BodyTooSlow(time)),
            BodyError::Malformed => Self::Refused(Refusal::BodyMalformed),
        }
    }
}

impl From<ClientGone> for Stop {
    fn from(ClientGone: ClientGone) -> Self {
        Self::ClientGone
    }
}
