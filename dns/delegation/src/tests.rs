//! Questions to scripted servers on loopback.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::{A, NS, SOA, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

use crate::ask::{self, Mode, Question};
use crate::resolver::Resolver;
use crate::{AskError, Expected, NameServer, Options, ParentDs, Severity, check};

async fn has_txt(server: SocketAddr, name: &str, value: &str) -> Result<bool, AskError> {
    let name = ask::parse_name(name)?;
    let response = Question::new(&name, RecordType::TXT, Mode::Authoritative).ask(server).await?;
    let mut records = ask::owned_by(&name, &response.answers);
    Ok(records
        .any(|record| matches!(&record.data, RData::TXT(txt) if txt.txt_data.concat() == value.as_bytes())))
}

/// The script gets an empty response to the question, and whether it came over TCP. It returns what to send.
async fn serve(script: impl Fn(Message, bool) -> Vec<Message> + Send + Sync + 'static) -> SocketAddr {
    let (udp, tcp) = loop {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()).await {
            break (udp, tcp);
        }
    };
    let address = tcp.local_addr().unwrap();
    let respond = move |request: &[u8], is_tcp| {
        let responses = script(Message::from_vec(request).unwrap().into_response(), is_tcp);
        responses.into_iter().map(|response| response.to_vec().unwrap())
    };
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        loop {
            tokio::select! {
                Ok((length, client)) = udp.recv_from(&mut buffer) => for response in respond(&buffer[..length], false) {
                    udp.send_to(&response, client).await.unwrap();
                },
                Ok((mut stream, _)) = tcp.accept() => {
                    let mut request = vec![0; stream.read_u16().await.unwrap().into()];
                    stream.read_exact(&mut request).await.unwrap();
                    for response in respond(&request, true) {
                        stream.write_u16(response.len() as u16).await.unwrap();
                        stream.write_all(&response).await.unwrap();
                    }
                }
            }
        }
    });
    address
}

fn name(name: &str) -> Name {
    crate::ask::parse_name(name).unwrap()
}

fn record(owner: &str, data: RData) -> Record {
    Record::from_rdata(name(owner), 600, data)
}

fn soa(zone: &str) -> Record {
    record(zone, RData::SOA(SOA::new(name(zone), name(zone), 1, 1, 1, 1, 300)))
}

fn with_txt(mut response: Message, parts: &[&str]) -> Message {
    let txt = TXT::try_new(parts.iter().map(|part| part.as_bytes().to_vec())).unwrap();
    response.add_answer(record("A.example", RData::TXT(txt)));
    response
}

#[tokio::test]
async fn responses_to_other_questions_are_ignored() {
    let server = serve(|response, _| {
        let (mut other_id, mut other_name) =
            (with_txt(response.clone(), &["no"]), with_txt(response.clone(), &["no"]));
        other_id.metadata.id ^= 1;
        other_name.queries[0].name = name("b.example");
        vec![other_id, other_name, with_txt(response, &["y", "es"])]
    })
    .await;
    assert_eq!(has_txt(server, "a.example", "yes").await, Ok(true));
    assert_eq!(has_txt(server, "a.example", "no").await, Ok(false));
}

#[tokio::test]
async fn a_lost_datagram_is_repeated_and_a_truncated_one_leads_to_tcp() {
    let has_lost_one = AtomicBool::new(false);
    let server = serve(move |response, is_tcp| match is_tcp {
        true => vec![with_txt(response, &["yes"])],
        false if has_lost_one.swap(true, Ordering::Relaxed) => vec![response.truncate()],
        false => Vec::new(),
    })
    .await;
    assert_eq!(has_txt(server, "a.example", "yes").await, Ok(true));
}

#[tokio::test]
async fn a_rejection_is_an_error() {
    let server =
        serve(|response, _| vec![Message::error_msg(response.id, response.op_code, ResponseCode::Refused)])
            .await;
    assert_eq!(has_txt(server, "a..example", "yes").await, Err(AskError::BadName("a..example".to_owned())));
}

#[tokio::test]
async fn the_parent_may_be_several_labels_up() {
    let resolver = serve(|mut response, _| {
        match response.queries[0].name.to_ascii().as_str() {
            "c.example." => _ = response.add_answer(record("example", RData::NS(NS(name("alias.example"))))),
            "example." => _ = response.add_answer(record("example", RData::NS(NS(name("ns.example"))))),
            _ => response.metadata.response_code = ResponseCode::NXDomain,
        }
        vec![response]
    })
    .await;
    let parent = Resolver(resolver).parent_of(&name("a.b.c.example")).await.unwrap();
    assert_eq!(parent, (name("example"), [name("ns.example")].into()));
}

#[tokio::test]
async fn only_the_parent_is_believed_about_ds_records() {
    let address = || RData::A(A::new(127, 0, 0, 1));
    let ns = || record("api.example", RData::NS(NS(name("NS1.api.example"))));
    let ours = serve(move |mut response, _| {
        response.metadata.authoritative = true;
        match response.queries[0].query_type {
            RecordType::SOA => response.add_answer(soa("api.example")),
            RecordType::NS => response.add_answer(ns()),
            RecordType::A => response.add_answer(record("api.example", address())),
            _ => response.add_authority(soa("api.example")),
        };
        vec![response]
    })
    .await;
    let parent = serve(move |mut response, _| {
        response.metadata.authoritative = response.queries[0].query_type == RecordType::DS;
        match response.queries[0].query_type {
            RecordType::DS => response.add_authority(soa("example")),
            _ => response.add_authority(ns()).add_additional(record("ns1.api.example", address())),
        };
        vec![response]
    })
    .await;
    let name_servers = vec![NameServer { name: "ns1.api.example".to_owned(), addresses: vec![ours] }];
    let expected = Expected { domain: "api.example".to_owned(), name_servers, ds: Vec::new() };

    let report = check(&expected, &Options { resolver: Some(ours), parent: Some(parent) }).await;
    assert!(report.findings.iter().all(|finding| finding.severity == Severity::Ok), "{report:?}");
    assert_eq!(report.parent_ds, Some(ParentDs { records: Vec::new(), ttl_seconds: 300 }));

    let report = check(&expected, &Options { resolver: Some(ours), parent: Some(ours) }).await;
    assert_eq!(report.parent_ds, None);
}
