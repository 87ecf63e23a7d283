//! Asks the servers of the parent zone directly. A resolver would show its cache, and our NS records instead of theirs.

use std::net::SocketAddr;

use futures_util::future::join_all;
use hickory_proto::dnssec::rdata::{DNSSECRData, DS};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};

use crate::ParentDs;
use crate::ask::{self, AskError, Mode, Question};
use crate::heard::{Addresses, Delegation, NoParent, Parent, ParentServer};
use crate::resolver::{PORT, Resolver};

pub(super) async fn ask_all(
    domain: &Name,
    given: Option<SocketAddr>,
    resolver: Option<Resolver>,
) -> Result<Parent, NoParent> {
    if let Some(address) = given {
        return Ok(Parent { zone: None, servers: vec![ask_at(domain, address.to_string(), address).await] });
    }
    let resolver = resolver.ok_or(NoParent::NoResolver)?;
    let (zone, names) = resolver.parent_of(domain).await?;
    let servers =
        join_all(names.iter().take(SERVERS_MAX).map(|name| ask_by_name(domain, name, resolver))).await;
    Ok(Parent { zone: Some(ask::text(&zone)), servers })
}

/// Tries one address of each family, because this machine may have only one of them.
async fn ask_by_name(domain: &Name, name: &Name, resolver: Resolver) -> ParentServer {
    let failed = |error: AskError| ParentServer {
        name: ask::text(name),
        delegation: Err(error.clone()),
        ds: Err(error),
    };
    let addresses = match resolver.addresses(name).await {
        Ok(addresses) => addresses,
        Err(error) => return failed(AskError::Network(format!("cannot resolve its name: {error}"))),
    };
    let mut failure = None;
    for is_ipv4 in [true, false] {
        let Some(address) = addresses.iter().find(|address| address.is_ipv4() == is_ipv4) else { continue };
        let server = ask_at(domain, ask::text(name), (*address, PORT).into()).await;
        if server.delegation.is_ok() {
            return server;
        }
        failure.get_or_insert(server);
    }
    failure.unwrap_or_else(|| failed(AskError::Network("its name has no address".to_owned())))
}

async fn ask_at(domain: &Name, name: String, address: SocketAddr) -> ParentServer {
    let ask = |kind| async move {
        let response = Question::new(domain, kind, Mode::Authoritative).ask(address).await?;
        match response.response_code {
            ResponseCode::NoError | ResponseCode::NXDomain => Ok(response),
            code => Err(AskError::rejected(code)),
        }
    };
    let (delegation, ds) = tokio::join!(ask(RecordType::NS), ask(RecordType::DS));
    ParentServer {
        name,
        delegation: delegation.and_then(|response| read_delegation(domain, &response)),
        ds: ds.and_then(|response| read_ds(domain, &response)),
    }
}

fn read_delegation(domain: &Name, response: &Message) -> Result<Delegation, AskError> {
    if response.authoritative && ask::name_servers(domain, &response.answers).next().is_some() {
        return Ok(Delegation::Hosted(ask::name_servers(domain, &response.answers).map(ask::text).collect()));
    }
    let glue = |name| {
        ask::owned_by(name, &response.additionals).filter_map(|record| record.data.ip_addr()).collect()
    };
    let referral: Addresses =
        ask::name_servers(domain, &response.authorities).map(|name| (ask::text(name), glue(name))).collect();
    if !referral.is_empty() {
        return Ok(Delegation::To(referral));
    }
    if response.authoritative {
        return Ok(Delegation::Missing);
    }
    match response.authorities.iter().find(|record| record.record_type() == RecordType::NS) {
        Some(record) if response.answers.is_empty() => Ok(Delegation::Elsewhere(ask::text(&record.name))),
        _ => Err(AskError::NotAuthoritative),
    }
}

fn read_ds(domain: &Name, response: &Message) -> Result<ParentDs, AskError> {
    // The domain's own zone has no DS records, whatever the parent has.
    let is_from_child =
        ask::owned_by(domain, &response.authorities).any(|record| record.record_type() == RecordType::SOA);
    if !response.authoritative || is_from_child {
        return Err(AskError::NotAuthoritative);
    }
    let (mut records, ttls): (Vec<String>, Vec<u32>) = ask::owned_by(domain, &response.answers)
        .filter_map(|record| match &record.data {
            RData::DNSSEC(DNSSECRData::DS(ds)) => Some((ds_text(ds), record.ttl)),
            _ => None,
        })
        .unzip();
    records.sort();
    records.dedup();
    // RFC 2308, section 5, says how long the absence of records is cached.
    let negative_ttl = response.authorities.iter().find_map(|record| match &record.data {
        RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
        _ => None,
    });
    Ok(ParentDs { records, ttl_seconds: ttls.into_iter().max().or(negative_ttl).unwrap_or(0) })
}

fn ds_text(ds: &DS) -> String {
    let digest: String = ds.digest().iter().map(|byte| format!("{byte:02X}")).collect();
    format!("{} {} {} {digest}", ds.key_tag(), u8::from(ds.algorithm()), u8::from(ds.digest_type()))
}

/// As many as the root and `com` have.
const SERVERS_MAX: usize = 13;
