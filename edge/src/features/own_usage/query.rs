//! `GET /v1/usage`: what a key has used this month and its limits, and those of its tenant if that shares them.
//! `GET /usage` is a page that shows the same.

mod statement;

use crate::Edge;
use crate::base::network::client::Client;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::steps::authorize::Authorized;
use statement::{KeyPart, Period, ReservationPart, Statement, TenantPart, Used};
use std::ops::Range;
use types::roll_up::Dimension;
use types::spending::ReservationRecord;
use types::usage::Question;

pub(crate) async fn show(
    edge: &Edge,
    client: &mut Client,
    caller: &Authorized,
    request_id: &str,
) -> Result<(), Stop> {
    let period = Period::containing(edge.clock.wall());
    let question = Question { key: Some(caller.key_id()), ..question(caller, period.hours()) };
    let (usage, tenant) =
        tokio::try_join!(edge.ledger.ask(question, edge.clock.now()), tenant_part(edge, caller, period))?;
    let key = KeyPart::new(caller.key(), Used::new(period, &usage.groups));
    let table = edge.routing_table()?;
    // Only those that it has now: an earlier tenant may have had its name.
    let reservation = |record: &ReservationRecord| {
        let requests = *table.scaled.get(&record.model)?.reservations.get(&caller.tenant)?;
        caller.may_use(record.model.as_str()).then(|| ReservationPart { requests, record: record.clone() })
    };
    let reservations = usage.reservations.iter().filter_map(reservation).collect();
    let json = proto::json::text(
        &Statement::new(period, key, tenant)
            .with_reservations(reservations)
            .with_transcripts(caller.transcripts()),
    );
    Ok(client.answer_json(200, request_id, &[("cache-control", "no-store")], json.into()).await?)
}

/// The page holds no data, so it needs no key. `nonce` is random, and marks the only script and style that may run.
pub(crate) async fn page(client: &mut Client, nonce: &str) -> Result<(), Stop> {
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; img-src data:; connect-src 'self'; \
         form-action 'none'; base-uri 'none'; frame-ancestors 'none'"
    );
    let headers = [
        ("content-type", "text/html; charset=utf-8"),
        ("content-security-policy", &policy),
        ("x-content-type-options", "nosniff"),
        ("cache-control", "no-store"),
    ];
    Ok(client.answer(200, &headers, PAGE.replace("{nonce}", nonce).into()).await?)
}

async fn tenant_part<'a>(
    edge: &Edge,
    caller: &'a Authorized,
    period: Period,
) -> Result<Option<TenantPart<'a>>, Refusal> {
    let tenant = caller.settings();
    if !tenant.share_usage {
        return Ok(None);
    }
    // The ledger knows tenants by name, and an earlier one may have had this name, also within the same hour. In that
    // hour only the keys that this tenant still has tell them apart.
    let (first_hour, later) = period.split_at(caller.created());
    let mut groups = edge.ledger.ask(question(caller, later), edge.clock.now()).await?.groups.clone();
    if let Some(hours) = first_hour {
        let mut by_key = question(caller, hours);
        by_key.by.insert(Dimension::Key);
        let usage = edge.ledger.ask(by_key, edge.clock.now()).await?;
        let own = usage
            .groups
            .iter()
            .filter(|(it, _)| it.key.is_some_and(|key| edge.tenants.has_key(&tenant.name, key)));
        groups.extend(own.cloned());
    }
    let table = edge.routing_table()?;
    Ok(Some(TenantPart::new(tenant, Used::new(period, &groups), |model| {
        caller.may_know(model, &table.private)
    })))
}

fn question(caller: &Authorized, hours: Range<u32>) -> Question {
    Question {
        tenant: Some(caller.tenant.clone()),
        key: None,
        hours,
        by: [Dimension::Day, Dimension::Model].into(),
    }
}

pub(crate) const PATH: &str = "/v1/usage";
pub(crate) const PAGE_PATH: &str = "/usage";
const PAGE: &str = include_str!("query/page.html");
