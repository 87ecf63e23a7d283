//! Creates that are safe to repeat, by the header `Idempotency-Key`.
//!
//! A receipt is committed together with the write. It holds only revision and time: the response follows from these
//! and the request, so a repetition builds the same one again. That includes the secret of a new key, which is derived
//! and never stored.

use super::caller::Caller;
use super::error::{Code, Error, Result};
use super::input::{Body, describe, header, parse_with_value, read};
use super::output::{Changed, Created, Versioned};
use aide::OperationInput;
use aide::generate::GenContext;
use aide::openapi::Operation;
use aide::operation::ParamLocation;
use axum::extract::{FromRequest, Request};
use operator::places::Stranded;
use operator::{Applied, Plan, Resources};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use state::State;
use types::ApiKey;
use types::access::{Digest, Idempotency, Receipt};

/// The body of a create.
pub(super) struct Create<T>(pub(super) T, pub(super) Once);

pub(super) struct Once {
    key: String,
    /// Whether the caller chose the key. If not, it is random, and the request cannot be repeated.
    pub(super) is_repeatable: bool,
    request: Digest,
}

pub(super) struct Written {
    pub(super) receipt: Receipt,
    is_replayed: bool,
    /// Empty in a repetition, when the places are gone already.
    stranded: Stranded,
}

impl Written {
    /// What the write has stored.
    pub(super) fn resources(&self, plan: &Plan) -> Resources {
        plan.applied_to(Resources::new(), self.receipt.revision, self.receipt.unix_ms)
    }

    /// Waits briefly for all connected edges, so that the caller can use what it has created.
    pub(super) async fn confirmed<P, T>(
        &self,
        caller: &Caller<P>,
        plan: &Plan,
        result: T,
    ) -> Created<Changed<T>> {
        let applied = caller.cluster().confirmed(plan, Some(self.receipt.revision)).await;
        self.created(Changed::new(result, Applied { stranded: self.stranded.clone(), ..applied }))
    }

    pub(super) fn created<T>(&self, result: T) -> Created<T> {
        Created { result: Versioned(self.receipt.revision, result), is_replayed: self.is_replayed }
    }
}

impl Once {
    /// Makes the changes, unless an earlier request has.
    pub(super) async fn write<P>(&self, caller: &Caller<P>, plan: &Plan) -> Result<Written> {
        if plan.is_empty() {
            return Err(Code::InvalidValue.because("changes: must not be empty"));
        }
        let of = Idempotency { id: self.id(caller), request: self.request };
        let find = |state: &State| state.access().receipt(&of.id, raft::now()).copied();
        let repeated = |receipt: Receipt| {
            if receipt.of == of {
                Ok(Written { receipt, is_replayed: true, stranded: Stranded::default() })
            } else {
                Err(Code::IdempotencyKeyReused.because("this Idempotency-Key was used for another request"))
            }
        };
        if let Some(receipt) = caller.read(find) {
            return repeated(receipt);
        }
        let stranded = operator::review::stranded_by(&caller.cluster(), plan).await.unwrap_or_default();
        let written = caller.cluster_with(Some(of)).write(plan.changes(), plan.expects_shrink).await;
        match (written, caller.read_again(find).await.flatten()) {
            (Ok(_), Some(receipt)) => Ok(Written { receipt, is_replayed: false, stranded }),
            // A repetition that ran at the same time was faster, or only the reply was lost.
            (Err(_), Some(receipt)) => repeated(receipt),
            (Err(error), None) => Err(error.into()),
            // The majority was lost just now. The caller must still get its key.
            (Ok(revision), None) => Ok(Written {
                receipt: Receipt { of, revision, unix_ms: raft::now() },
                is_replayed: false,
                stranded,
            }),
        }
    }

    pub(super) fn is_repetition<P>(&self, caller: &Caller<P>) -> bool {
        caller.read(|state| state.access().receipt(&self.id(caller), raft::now()).is_some())
    }

    fn id<P>(&self, caller: &Caller<P>) -> Digest {
        Digest(self.derive(caller, "rhumb 2026 id of a receipt"))
    }

    /// The same key for each repetition.
    pub(super) fn api_key<P>(&self, caller: &Caller<P>) -> ApiKey {
        let id = self.derive(caller, "rhumb 2026 id of an API key");
        ApiKey::from_random(
            std::array::from_fn(|at| id[at]),
            self.derive(caller, "rhumb 2026 secret of an API key"),
        )
    }

    /// Needs both the token's secret, which voters do not store, and its salt, which only they have.
    fn derive<P>(&self, caller: &Caller<P>, purpose: &str) -> [u8; 32] {
        blake3::derive_key(
            purpose,
            &[&caller.bearer.secret.0[..], &caller.token.salt.0, self.key.as_bytes()].concat(),
        )
    }
}

impl<T: DeserializeOwned + JsonSchema, S: Sync> FromRequest<S> for Create<T> {
    type Rejection = Error;

    async fn from_request(request: Request, _: &S) -> Result<Self> {
        let (parts, body) = request.into_parts();
        let given = header(&parts, "Idempotency-Key")?;
        let key = match given {
            Some(key) if (1..=KEY_BYTES_MAX).contains(&key.len()) => key.to_owned(),
            Some(_) => {
                let why = format!("Idempotency-Key: must have 1 to {KEY_BYTES_MAX} characters");
                return Err(Code::InvalidRequest.because(why));
            }
            None => operator::key::generate()?.reveal(),
        };
        let (body, mut value) = parse_with_value(&read(body).await?)?;
        value.sort_all_objects();
        let request = Digest::from_content(format!("{} {value}", parts.uri.path()).as_bytes());
        Ok(Self(body, Once { key, is_repeatable: given.is_some(), request }))
    }
}

impl<T: JsonSchema> OperationInput for Create<T> {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        #[derive(JsonSchema)]
        #[allow(dead_code, reason = "only its schema is used")]
        struct Headers {
            /// Unique for each thing that you create, such as a UUID. For 24 hours, the same token, key and body get
            /// the first response again.
            #[schemars(rename = "Idempotency-Key", default, length(min = 1, max = KEY_BYTES_MAX))]
            key: String,
        }
        describe::<Headers>(context, operation, ParamLocation::Header);
        Body::<T>::operation_input(context, operation);
    }
}

const KEY_BYTES_MAX: usize = 255;
