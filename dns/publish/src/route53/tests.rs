//! What moto lacks: pages that end within a name, throttling, and Route 53's own form of errors.

use super::*;
use crate::mock::{Requests, serve, snapshot};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use std::time::Duration;

async fn route53(script: Vec<Response>) -> (Route53, Requests) {
    let (url, requests) = serve(script).await;
    let credentials = Credentials::new().with_access_key_id("id").with_secret_access_key("key");
    let mut api = Api::new("eu-west-1", Some(url), credentials).unwrap();
    api.first_pause = Duration::ZERO;
    (Route53 { api }, requests)
}

fn page(list: &str, items: &str, next: &str) -> Response {
    let is_truncated = !next.is_empty();
    format!("<Response><{list}>{items}</{list}><IsTruncated>{is_truncated}</IsTruncated>{next}</Response>")
        .into_response()
}

fn sets(items: &str, next: &str) -> Response {
    page("ResourceRecordSets", items, next)
}

fn checks(items: &str, next: &str) -> Response {
    page("HealthChecks", items, next)
}

fn check(id: &str, reference: &str) -> String {
    let config = "<HealthCheckConfig><Type>CALCULATED</Type></HealthCheckConfig>";
    format!("<HealthCheck><Id>{id}</Id><CallerReference>{reference}</CallerReference>{config}</HealthCheck>")
}

fn rejection(code: &str) -> Response {
    let xml =
        format!("<ErrorResponse><Error><Code>{code}</Code><Message>no</Message></Error></ErrorResponse>");
    (StatusCode::BAD_REQUEST, xml).into_response()
}

fn lines(requests: &Requests) -> Vec<String> {
    requests
        .lock()
        .iter()
        .map(|(head, _)| format!("{} {}", head.method, head.uri).replace("/2013-04-01", ""))
        .collect()
}

#[tokio::test]
async fn withdrawing_reads_all_pages_and_deletes_sets_as_they_are_before_their_checks() {
    let owner = Owner::new("Z1", "api.example.com").unwrap();
    let ours = format!(
        "<ResourceRecordSet><Name>api.example.com.</Name><Type>A</Type><SetIdentifier>{}</SetIdentifier>\
         <AliasTarget><HostedZoneId>Z1</HostedZoneId><DNSName>eu.edges.api.example.com.</DNSName>\
         <EvaluateTargetHealth>true</EvaluateTargetHealth></AliasTarget><GeoProximityLocation><Coordinates>\
         <Latitude>50.1</Latitude><Longitude>8</Longitude></Coordinates><Bias>-5</Bias></GeoProximityLocation>\
         </ResourceRecordSet>",
        owner.set_identifier("api.example.com.", "A", "eu")
    );
    let next = |name| format!("<NextRecordName>{name}</NextRecordName><NextRecordType>A</NextRecordType>");
    let reference = owner.caller_reference("11.0.0.1:443".parse().unwrap(), SystemTime::now());
    assert!(reference.len() <= 64);
    let (route53, requests) = route53(vec![
        sets("", &(next("api.example.com.") + "<NextRecordIdentifier>a b+c</NextRecordIdentifier>")),
        sets(&ours, &next("www.example.com.")),
        checks(&check("theirs", "terraform"), "<NextMarker>more</NextMarker>"),
        checks(&check("ours", &reference), ""),
        Response::default(),
        rejection("NoSuchHealthCheck"),
    ])
    .await;
    assert_eq!(route53.withdraw("/hostedzone/Z1", "API.example.com.").await.unwrap(), 2);
    let expected = [
        "GET /hostedzone/Z1/rrset?name=api.example.com.",
        "GET /hostedzone/Z1/rrset?name=api.example.com.&type=A&identifier=a%20b%2Bc",
        "GET /healthcheck?maxitems=1000",
        "GET /healthcheck?maxitems=1000&marker=more",
        "POST /hostedzone/Z1/rrset/",
        "DELETE /healthcheck/ours",
    ];
    assert_eq!(lines(&requests), expected);
    let (head, body) = &requests.lock()[4];
    assert!(
        body.contains(&format!("<Changes><Change><Action>DELETE</Action>{ours}</Change></Changes>")),
        "{body}"
    );
    assert!(head.headers["authorization"].to_str().unwrap().contains("/us-east-1/route53/aws4_request"));
}

#[tokio::test]
async fn a_throttled_batch_is_sent_again_with_its_health_check() {
    let created = format!("<Response>{}</Response>", check("new", "")).into_response();
    let script = vec![
        rejection("Throttling"),
        sets("", ""),
        checks("", ""),
        created,
        rejection("PriorRequestNotComplete"),
    ];
    let (route53, requests) = route53(script).await;
    assert_eq!(route53.publish("Z1", &snapshot(&["us 11.0.0.1:443 100"])).await.unwrap(), 3);
    let requests = requests.lock();
    assert_eq!(requests[4].1, requests[5].1);
    assert!(requests[5].1.contains("<HealthCheckId>new</HealthCheckId>"));
    assert!(requests[5].1.contains("<Latitude>45.50</Latitude><Longitude>-122.68</Longitude>"));
}

#[tokio::test]
async fn endless_throttling_and_endless_pages_end() {
    let (throttled, requests) = route53((0..9).map(|_| rejection("Throttling")).collect()).await;
    assert!(throttled.withdraw("Z1", "api.example.com").await.unwrap_err().retry_after().is_some());
    assert_eq!(requests.lock().len(), 5);
    let (paged, _) =
        route53((0..200).map(|_| sets("", "<NextRecordType>A</NextRecordType>")).collect()).await;
    assert!(
        paged
            .withdraw("Z1", "api.example.com")
            .await
            .unwrap_err()
            .to_string()
            .ends_with("more than 100 pages")
    );
}

#[tokio::test]
async fn errors_say_what_to_fix() {
    let theirs = "<ResourceRecordSet><Name>api.example.com.</Name><Type>CNAME</Type></ResourceRecordSet>";
    let batch = r#"<?xml version="1.0"?>
        <InvalidChangeBatch xmlns="https://route53.amazonaws.com/doc/2013-04-01/">
        <Messages><Message>one</Message><Message>two</Message></Messages><RequestId>1</RequestId></InvalidChangeBatch>"#;
    for (script, expected) in [
        (vec![sets(theirs, "")], "api.example.com has a record of type CNAME that Rhumb did not create"),
        (vec![rejection("AccessDenied")], "allow route53:ListResourceRecordSets"),
        (vec!["<html>hello</html>".into_response()], "cannot read the response of Route 53"),
        (
            vec![sets("", ""), checks("", ""), (StatusCode::BAD_REQUEST, batch).into_response()],
            "InvalidChangeBatch: one; two",
        ),
    ] {
        let count = script.len();
        let (route53, requests) = route53(script).await;
        let error = route53.publish("Z1", &snapshot(&["us 10.0.0.1:80 100"])).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(requests.lock().len(), count);
    }
}
