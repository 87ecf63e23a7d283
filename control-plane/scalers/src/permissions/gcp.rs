//! Compute Engine has no dry run for groups. The write deletes an instance that is no member, which it rejects after it
//! has authorised the caller.

use super::judge;
use crate::error::Error;
use crate::gcp::api::{Api, READ, READ_OPERATION, UPDATE};
use http::Method;
use serde_json::{Value, json};
use types::admin::preflight::Check;
use types::intent::scaler::Gcp;

pub(super) async fn try_all(settings: &Gcp, endpoint: &mut String) -> Result<Vec<Check>, Error> {
    let api = Api::from_env(settings)?;
    *endpoint = api.group.to_string();
    let Gcp { project, region, group } = settings;
    let resource = format!("projects/{project}/regions/{region}/instanceGroupManagers/{group}");
    let check = |permission| Check::permission(permission, &resource);
    let described = api.call::<Value>(READ, Method::GET, &[], &[], None).await;
    let zone =
        described.as_ref().ok().and_then(|group| group["distributionPolicy"]["zones"][0]["zone"].as_str());
    let zone = zone.and_then(|url| url.rsplit('/').next()).map_or(format!("{region}-b"), str::to_owned);
    let listed = match described {
        Ok(_) => api.call::<Value>(READ, Method::POST, &["listManagedInstances"], &[], None).await,
        failed => failed,
    };
    let read = judge(check(READ), listed, &[])?;
    let body = json!({"instances": [format!("zones/{zone}/instances/{ABSENT}")]});
    let deleted = api.call(UPDATE, Method::POST, &["deleteInstances"], &[], Some(body)).await;
    let operations = Check::permission(READ_OPERATION, format!("projects/{project}"));
    Ok(vec![
        read,
        judge(check(UPDATE), deleted, &[400, 404])?,
        judge(operations, api.operation(ABSENT).await, &[404])?,
    ])
}

/// A group ends the names that it makes with a hyphen and four characters.
const ABSENT: &str = "rhumb-doctor-tries-its-permissions";
