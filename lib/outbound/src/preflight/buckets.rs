//! Tries what a process does in a bucket or a directory.
//!
//! A scratch object always has the same name, is empty, and is never overwritten. So a bucket that forbids deletes keeps
//! one such object, however often it is tried. Query engines skip names that begin with `_`.

use crate::response::excerpt;
use crate::{Destination, store};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use types::admin::preflight::{Check, Kind, Outcome};
use types::destination::StoreUrl;
use types::error::chain;

#[derive(Clone, Copy)]
enum Verb {
    List,
    Write,
    Read,
    Delete,
}

/// Edges only write. They share the scratch object, because they come and go.
pub async fn usage(destination: &Destination) -> Vec<Check> {
    let url = destination.to_string();
    let (objects, prefix) = match store::open(destination) {
        Ok(opened) => opened,
        Err(error) => return vec![Verb::Write.check(&url).fails(chain(&error), SETTINGS)],
    };
    let scratch = prefix.join(SCRATCH);
    let created = create(&*objects, &scratch).await;
    let mut checks = vec![Verb::Write.judge(&url, created.as_ref().err())];
    match created {
        // An edge need not be allowed to.
        Ok(true) => drop(objects.delete(&scratch).await),
        Ok(false) if !matches!(destination, Destination::Directory(_)) => checks.push(Check::left_out(
            format!("the encryption key of {url}"),
            format!("an earlier run has written {SCRATCH} there; delete it to try the key again"),
        )),
        Ok(false) | Err(_) => {}
    }
    checks
}

/// Each voter has a scratch object of its own, so that none deletes what another is about to read.
pub async fn backups(destination: &Destination, voter: &str) -> Vec<Check> {
    all_rights(destination.to_string(), store::create(destination), voter).await
}

/// The same for an agent, in the part of a store that jobs use.
pub async fn jobs(url: &StoreUrl, agent: &str) -> Vec<Check> {
    all_rights(url.to_string(), store::open_at(url), agent).await
}

async fn all_rights(
    url: String,
    opened: Result<store::Connected, store::OpenError>,
    host: &str,
) -> Vec<Check> {
    let (objects, prefix) = match opened {
        Ok(opened) => opened,
        Err(error) => return vec![Verb::Write.check(&url).fails(chain(&error), SETTINGS)],
    };
    let listed = Verb::List.judge(&url, objects.list_with_delimiter(Some(&prefix)).await.err().as_ref());
    if listed.kind == Kind::Path {
        return vec![listed];
    }
    let scratch = prefix.join(format!("{SCRATCH}-{host}"));
    let written = Verb::Write.judge(&url, create(&*objects, &scratch).await.err().as_ref());
    let [read, deleted] = if written.result == Outcome::Works {
        let read = Verb::Read.judge(&url, objects.get(&scratch).await.err().as_ref());
        [read, Verb::Delete.judge(&url, objects.delete(&scratch).await.err().as_ref())]
    } else {
        [Verb::Read, Verb::Delete].map(|verb| verb.check(&url).untried("it needs a scratch object"))
    };
    vec![listed, written, read, deleted]
}

/// Reads the first byte of an object below `url`.
pub async fn read(objects: &dyn ObjectStore, url: &str, object: &Path) -> Check {
    let options = GetOptions { range: Some((0..1).into()), ..GetOptions::default() };
    Verb::Read.judge(url, objects.get_opts(object, options).await.err().as_ref())
}

/// Returns false if it exists, which stores tell only those who may write.
async fn create(objects: &dyn ObjectStore, scratch: &Path) -> Result<bool, Error> {
    match objects.put_opts(scratch, PutPayload::new(), PutMode::Create.into()).await {
        Ok(_) => Ok(true),
        Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(false),
        // Some stores that imitate S3 have no conditional writes.
        Err(error) if matches!(error, Error::NotImplemented { .. }) || has_status(&error, "501") => {
            objects.put(scratch, PutPayload::new()).await.map(|_| true)
        }
        Err(error) => Err(error),
    }
}

impl Verb {
    /// With the name that the cloud's policies have for it.
    fn check(self, url: &str) -> Check {
        let blobs = |verb| format!("Microsoft.Storage/storageAccounts/blobServices/containers/blobs/{verb}");
        let names = match url.split_once("://").map(|(scheme, _)| scheme) {
            Some("s3") => {
                ["ListBucket", "PutObject", "GetObject", "DeleteObject"].map(|it| format!("s3:{it}"))
            }
            Some("gs") => ["list", "create", "get", "delete"].map(|it| format!("storage.objects.{it}")),
            Some("az") => ["read", "write", "read", "delete"].map(blobs),
            _ => ["list", "write", "read", "delete"].map(String::from),
        };
        Check::permission(&names[self as usize], url)
    }

    fn judge(self, url: &str, error: Option<&Error>) -> Check {
        let check = self.check(url);
        let Some(error) = error else { return check };
        let text = chain(error);
        if is_unreachable(error) {
            return super::unreachable(&format!("the store or the credentials of {url}"), &text);
        }
        // The rest of a response may quote the request with its credentials.
        let detail = excerpt(&match (element(&text, "Code"), element(&text, "Message")) {
            (Some(code), Some(message)) => format!("{code}: {message}"),
            _ => error.to_string(),
        });
        let is_key_wrong =
            ["InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken", "AuthenticationFailed"]
                .iter()
                .any(|code| detail.starts_with(code));
        match key_of(&text) {
            Some(key) => key.denied(format!("{url} is encrypted with it: {detail}")),
            None if has_status(error, "403") && !is_key_wrong => check.denied(detail),
            None if has_status(error, "429") || has_status(error, "503") => {
                check.fails(detail, "try again; the store is overloaded or down").optional()
            }
            None => check.fails(detail, SETTINGS),
        }
    }
}

fn has_status(error: &Error, status: &str) -> bool {
    // Only the text has it for all requests.
    error.to_string().contains(&format!("status code: {status}"))
}

fn is_unreachable(error: &Error) -> bool {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |cause| cause.source());
    let mut kinds = causes.filter_map(|cause| cause.downcast_ref().map(HttpError::kind));
    kinds.any(|kind| matches!(kind, HttpErrorKind::Connect | HttpErrorKind::Timeout))
}

/// S3 calls KMS as the caller, and passes its refusal on.
fn key_of(error: &str) -> Option<Check> {
    let mut words = error.split_once("perform: kms:")?.1.split([' ', '<']);
    let action = format!("kms:{}", words.next()?);
    Some(Check::permission(action, words.find(|word| word.starts_with("arn:")).unwrap_or("the bucket's key")))
}

fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0)
}

const SCRATCH: &str = "_rhumb-doctor";
const SETTINGS: &str = "check that it exists, and the credentials, region and user of that process";
