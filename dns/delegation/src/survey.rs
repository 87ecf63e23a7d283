//! Asks everything that the judgement needs, concurrently.

mod parent;

use std::net::SocketAddr;

use futures_util::future::{OptionFuture, join_all};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RecordType};

use crate::ask::{self, AskError, Mode, Question};
use crate::heard::{self, Heard, OurServer, Resolved};
use crate::resolver::Resolver;
use crate::{Expected, Options};

pub(crate) async fn survey(domain: &Name, expected: &Expected, options: &Options) -> Heard {
    let resolver = match options.resolver {
        Some(address) => Some(Resolver(address)),
        None => Resolver::from_system().await,
    };
    let mut ours = Vec::new();
    for server in &expected.name_servers {
        ours.extend(server.addresses.iter().map(|address| ask_ours(domain, &server.name, *address)));
    }
    let (ours, parent, resolver) = tokio::join!(
        join_all(ours),
        parent::ask_all(domain, options.parent, resolver),
        OptionFuture::from(resolver.map(|resolver| ask_resolver(domain, expected, resolver))),
    );
    Heard { ours, parent, resolver }
}

async fn ask_ours(domain: &Name, name: &str, address: SocketAddr) -> OurServer {
    let question = Question::new(domain, RecordType::SOA, Mode::Authoritative);
    let (udp, tcp) = tokio::join!(question.over_udp(address), question.over_tcp(address));
    // A server that limits its rate truncates responses. That still shows that UDP gets through.
    let udp = udp.and_then(|response| if response.truncation { Ok(()) } else { has_zone(domain, &response) });
    let tcp = tcp.and_then(|response| has_zone(domain, &response));
    OurServer { name: name.to_owned(), address, udp, tcp }
}

fn has_zone(domain: &Name, response: &Message) -> Result<(), AskError> {
    if response.response_code != ResponseCode::NoError {
        return Err(AskError::rejected(response.response_code));
    }
    let has_soa =
        ask::owned_by(domain, &response.answers).any(|record| record.record_type() == RecordType::SOA);
    if response.authoritative && has_soa { Ok(()) } else { Err(AskError::NotAuthoritative) }
}

async fn ask_resolver(domain: &Name, expected: &Expected, resolver: Resolver) -> Resolved {
    let outside =
        expected.name_servers.iter().filter(|server| !heard::is_within(&server.name, &expected.domain));
    let name_servers = join_all(outside.map(|server| async move {
        let addresses = async { resolver.addresses(&ask::parse_name(&server.name)?).await };
        (server.name.clone(), addresses.await)
    }));
    let (domain, name_servers) = tokio::join!(resolver.resolve(domain), name_servers);
    Resolved { resolver: resolver.0, domain, name_servers: name_servers.into_iter().collect() }
}
