//! The metrics of a name server. They are put together for each scrape, because queries are counted elsewhere.

use crate::admin::Pages;
use prometheus::{IntCounterVec, IntGaugeVec, Opts, Registry, TextEncoder};
use std::time::UNIX_EPOCH;

/// One metric has at most one label. A row is the value of that label, and the sample.
struct Page(Registry);

pub(crate) fn text(pages: &Pages) -> String {
    let (page, counts) = (Page(Registry::new()), pages.counters.snapshot());
    page.counter(
        "queries_total",
        "Messages received.",
        "transport",
        &[("udp", counts.udp), ("tcp", counts.tcp)],
    );
    let codes = [
        ("noerror", counts.no_error),
        ("nxdomain", counts.nxdomain),
        ("refused", counts.refused),
        ("formerr", counts.formerr),
        ("notimp", counts.not_implemented),
        ("none", counts.ignored),
    ];
    page.counter(
        "responses_total",
        "Responses by their code; none: the message was no query.",
        "code",
        &codes,
    );
    let limited = [("dropped", counts.limited_dropped), ("slipped", counts.limited_slipped)];
    page.counter("rate_limited_total", "Responses beyond the rate of their network.", "action", &limited);
    page.counter("truncated_total", "Responses that were too large for UDP.", "", &[("", counts.truncated)]);
    page.counter(
        "connections_refused_total",
        "TCP connections beyond a limit.",
        "",
        &[("", counts.tcp_rejected)],
    );

    let edges = pages.edges();
    let states = ["serving", "isolated", "drained", "bad-certificate", "down", "misplaced"];
    let states = states.map(|state| (state, edges.iter().filter(|edge| edge.state == state).count() as u64));
    page.gauge("edges", "Addresses of edges by the result of their health checks.", "state", &states);
    let plans = pages.plans.load();
    let signed = plans.iter().filter_map(|(domain, plan)| {
        let until = plan.zone.as_ref()?.0.signed_until()?.duration_since(UNIX_EPOCH).ok()?;
        Some((domain.as_str(), until.as_secs()))
    });
    let help = "When the first DNSSEC signature expires, in Unix time.";
    page.gauge("signature_expiry_seconds", help, "domain", &Vec::from_iter(signed));
    let follower = *pages.follower.borrow();
    let expiry = pages.dialer.identity().current().not_after().unix_timestamp().unsigned_abs();
    for (name, help, value) in [
        (
            "intent_revision",
            "The revision in use.",
            follower.position.map_or(0, |position| position.revision.0),
        ),
        ("intent_live", "1 while a voter sends updates.", follower.is_live.into()),
        ("certificate_expiry_seconds", "When its own certificate expires, in Unix time.", expiry),
        ("problems", "What `rhumb doctor` reports about this name server.", pages.problems().len() as u64),
    ] {
        page.gauge(name, help, "", &[("", value)]);
    }
    TextEncoder::new().encode_to_string(&page.0.gather()).unwrap_or_default()
}

impl Page {
    fn counter(&self, name: &str, help: &str, label: &str, rows: &[(&str, u64)]) {
        let metric = IntCounterVec::new(options(name, help), &unless_empty(label)).expect("names are valid");
        rows.iter().for_each(|(row, value)| metric.with_label_values(&unless_empty(row)).inc_by(*value));
        self.0.register(Box::new(metric)).expect("names are unique");
    }

    fn gauge(&self, name: &str, help: &str, label: &str, rows: &[(&str, u64)]) {
        let metric = IntGaugeVec::new(options(name, help), &unless_empty(label)).expect("names are valid");
        rows.iter()
            .for_each(|(row, value)| metric.with_label_values(&unless_empty(row)).set(value.cast_signed()));
        self.0.register(Box::new(metric)).expect("names are unique");
    }
}

fn options(name: &str, help: &str) -> Opts {
    Opts::new(format!("rhumb_dns_{name}"), help)
}

fn unless_empty(text: &str) -> Vec<&str> {
    Vec::from_iter(Some(text).filter(|text| !text.is_empty()))
}
