//! Requests to Route 53, with paging and pauses for throttling.

use super::checks::{Config, HealthCheck};
use super::owner::{Owner, canonical, is_within};
use super::plan::Present;
use super::records::{Change, RecordSet};
use crate::Error;
use http::Method;
use outbound::aws::{self, Credentials, Request};
use outbound::response::excerpt;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub(super) struct Api {
    aws: aws::Api,
    /// After the first throttled attempt. It doubles with each further one.
    pub first_pause: Duration,
}

impl Api {
    /// Route 53 has one endpoint in each partition of AWS, so `region` only selects the partition.
    pub fn new(region: &str, endpoint: Option<String>, credentials: Credentials) -> Result<Self, Error> {
        let (region, default) = match region {
            _ if region.starts_with("cn-") => ("cn-northwest-1", "https://route53.amazonaws.com.cn"),
            _ if region.starts_with("us-gov-") => ("us-gov-west-1", "https://route53.us-gov.amazonaws.com"),
            _ => ("us-east-1", "https://route53.amazonaws.com"),
        };
        let aws = aws::Api::new("route53", region, endpoint.as_deref().unwrap_or(default), credentials);
        Ok(Self { aws: aws.map_err(|error| explain("the settings", error))?, first_pause: FIRST_PAUSE })
    }

    /// Reads only the part of the zone that has the domain.
    pub async fn record_sets(&self, owner: &Owner) -> Result<Present, Error> {
        const ACTION: &str = "ListResourceRecordSets";
        let (path, domain) = ([VERSION, "hostedzone", &owner.zone_id, "rrset"], format!("{}.", owner.domain));
        let (mut present, mut query) = (Present::new(), vec![("name", domain.clone())]);
        for _ in 0..PAGES_MAX {
            let page: SetsPage = read(ACTION, &self.call(ACTION, Method::GET, &path, &query, None).await?)?;
            let sets =
                page.resource_record_sets.items.into_iter().filter(|set| is_within(&set.name, &domain));
            present.extend(sets.map(|set| (set.key(), set)));
            if !page.is_truncated || page.next_record_name.as_ref().is_some_and(|next| is_past(next, &domain))
            {
                return Ok(present);
            }
            let next = [
                ("name", page.next_record_name),
                ("type", page.next_record_type),
                ("identifier", page.next_record_identifier),
            ];
            query = next.into_iter().filter_map(|(field, value)| Some((field, value?))).collect();
        }
        Err(endless(ACTION))
    }

    /// All of the account.
    pub async fn health_checks(&self) -> Result<Vec<HealthCheck>, Error> {
        const ACTION: &str = "ListHealthChecks";
        let (mut checks, mut marker) = (Vec::new(), None);
        for _ in 0..PAGES_MAX {
            let query: Vec<_> = [("maxitems", "1000".to_owned())].into_iter().chain(marker).collect();
            let xml = self.call(ACTION, Method::GET, &[VERSION, "healthcheck"], &query, None).await?;
            let page: ChecksPage = read(ACTION, &xml)?;
            checks.extend(page.health_checks.items);
            let Some(next) = page.next_marker.filter(|_| page.is_truncated) else { return Ok(checks) };
            marker = Some(("marker", next));
        }
        Err(endless(ACTION))
    }

    /// Route 53 applies all changes or none.
    pub async fn change(&self, owner: &Owner, changes: &[Change]) -> Result<(), Error> {
        const ACTION: &str = "ChangeResourceRecordSets";
        let changes: String = changes.iter().map(|change| element("Change", change)).collect();
        let body = document(ACTION, &format!("<ChangeBatch><Changes>{changes}</Changes></ChangeBatch>"));
        let path = [VERSION, "hostedzone", &owner.zone_id, "rrset", ""];
        self.call(ACTION, Method::POST, &path, &[], Some(body)).await.map(drop)
    }

    /// Returns its id.
    pub async fn create_health_check(&self, reference: &str, config: &Config) -> Result<String, Error> {
        const ACTION: &str = "CreateHealthCheck";
        let body = document(
            ACTION,
            &(element("CallerReference", &reference) + &element("HealthCheckConfig", config)),
        );
        let xml = self.call(ACTION, Method::POST, &[VERSION, "healthcheck"], &[], Some(body)).await?;
        Ok(read::<Created>(ACTION, &xml)?.health_check.id)
    }

    pub async fn delete_health_check(&self, id: &str) -> Result<(), Error> {
        match self.call("DeleteHealthCheck", Method::DELETE, &[VERSION, "healthcheck", id], &[], None).await {
            Err(Error::Aws { code, .. }) if code == "NoSuchHealthCheck" => Ok(()),
            result => result.map(drop),
        }
    }

    async fn call(
        &self,
        action: &'static str,
        method: Method,
        path: &[&str],
        query: &[(&str, String)],
        xml: Option<String>,
    ) -> Result<String, Error> {
        let mut pauses = (0..RETRIES_MAX).map(|retry| self.first_pause * (1 << retry));
        loop {
            let body = xml.clone().map(|xml| ("application/xml", xml));
            let call = self.aws.call(Request { method: method.clone(), path, query, body });
            let result = tokio::time::timeout(REQUEST_MAX, call).await.map_err(|_| TIMEOUT)?;
            match (result.map_err(|error| explain(action, error)), pauses.next()) {
                (Err(error), Some(pause)) if error.is_throttled() => tokio::time::sleep(pause).await,
                (result, _) => return result,
            }
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SetsPage {
    resource_record_sets: List<RecordSet>,
    #[serde(default)]
    is_truncated: bool,
    next_record_name: Option<String>,
    next_record_type: Option<String>,
    next_record_identifier: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ChecksPage {
    health_checks: List<HealthCheck>,
    #[serde(default)]
    is_truncated: bool,
    next_marker: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Created {
    health_check: HealthCheck,
}

#[derive(Deserialize)]
struct List<T> {
    #[serde(rename = "$value", default = "Vec::new")]
    items: Vec<T>,
}

/// A zone is listed by names with their labels reversed, such as `com.example.api.`.
fn is_past(name: &str, domain: &str) -> bool {
    let reversed = |name| canonical(name).rsplit('.').flat_map(|label| [label, "."]).collect::<String>();
    let (name, domain) = (reversed(name), reversed(domain));
    name > domain && !name.starts_with(&domain)
}

fn document(action: &str, content: &str) -> String {
    format!(
        r#"<{action}Request xmlns="https://route53.amazonaws.com/doc/{VERSION}/">{content}</{action}Request>"#
    )
}

fn element(name: &str, content: &impl Serialize) -> String {
    quick_xml::se::to_string_with_root(name, content).expect("structs of texts and numbers can be written")
}

fn read<T: DeserializeOwned>(action: &'static str, xml: &str) -> Result<T, Error> {
    quick_xml::de::from_str(xml)
        .map_err(|error| Error::AwsUnreadable { action, why: excerpt(&error.to_string()) })
}

fn endless(action: &'static str) -> Error {
    Error::AwsUnreadable { action, why: format!("it has more than {PAGES_MAX} pages") }
}

fn explain(action: &'static str, error: aws::Error) -> Error {
    match error {
        aws::Error::Endpoint => Error::AwsSetting(
            "AWS_ENDPOINT_URL_ROUTE_53 or AWS_ENDPOINT_URL is not an http:// or https:// URL",
        ),
        aws::Error::Credentials(source) => Error::AwsCredentials(source),
        aws::Error::MalformedCredentials => Error::AwsSetting(aws::MALFORMED_CREDENTIALS),
        aws::Error::Unreachable(source) => Error::AwsUnreachable(source),
        aws::Error::Rejected { code, message } => Error::Aws { action, code, message },
    }
}

const VERSION: &str = "2013-04-01";
/// It includes getting credentials.
const REQUEST_MAX: Duration = Duration::from_secs(20);
const TIMEOUT: Error = Error::Timeout { service: "Route 53", limit: REQUEST_MAX };
/// An account may send five requests a second.
const FIRST_PAUSE: Duration = Duration::from_millis(400);
/// Six seconds of pauses in all.
const RETRIES_MAX: u32 = 4;
/// A page has 300 record sets, and a zone 10,000 by default.
const PAGES_MAX: usize = 100;
