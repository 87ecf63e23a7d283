//! Servers without an agent: what the edge sends to them, and how it handles their failures.

use crate::intent::{drain, models};
use crate::node::Act;
use crate::raw::{Connection, request};
use crate::server::{DONE, ONE, OPENING, Reply, Server, TWO, USAGE, WHOLE};
use crate::world::{SOON, STREAM, Scene, World, body};
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body_util::BodyExt;
use kit::intent::node;
use kit::voter::Change;
use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;
use types::intent::{Kind, Model, NodeKind, Resource};

const WITH_USAGE: &str = r#", "stream":true, "stream_options":{"include_usage":true}"#;

/// A world with a server in us-east, like the edge, and one agent far away.
async fn world() -> (World, Server) {
    world_where(|_| {}).await
}

async fn world_where(change: impl Fn(&mut Model)) -> (World, Server) {
    let server = Server::start().await;
    let scene = Scene::set().await;
    let mut resources = scene.resources();
    let near = node("us-east", "n1", scene.near.address);
    resources.retain(|resource| *resource != near);
    resources.push(server.resource("us-east/vllm", 8));
    models(&mut resources).for_each(change);
    (scene.start_from(&resources).await, server)
}

async fn tokens(world: &World) -> (String, String) {
    world.until_metric("rhumb_edge_requests_in_flight", |requests| requests == 0.0).await;
    let value = async |name| world.metric(name).await.map(|count| count.to_string()).unwrap_or_default();
    (value("rhumb_edge_prompt_tokens_total").await, value("rhumb_edge_completion_tokens_total").await)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_is_passed_on_as_the_server_wrote_it() {
    let (world, server) = world().await;
    server.will([Reply::events(&[OPENING, ONE, TWO, USAGE, DONE])]);
    let got = world.ask(WITH_USAGE).await;
    let events = [OPENING, ONE, TWO, USAGE, DONE].map(|event| format!("data: {event}\n\n")).concat();
    assert_eq!((got.status, got.body), (200, events));
    assert!(got.whole);
    let [seen] = &server.seen()[..] else { panic!("one request") };
    assert!(seen.head.starts_with("POST /base/v1/chat/completions HTTP/1.1\r\nhost: "), "{}", seen.head);
    assert!(!seen.head.contains("rhumb-") && !seen.head.contains("authorization"), "{}", seen.head);
    assert!(!seen.head.contains("x-client"), "{}", seen.head);
    let id = got.headers.get("x-request-id").unwrap().to_str().unwrap();
    assert!(seen.head.contains(&format!("\r\nx-request-id: {id}\r\n")), "{}", seen.head);
    assert_eq!(seen.body, body(WITH_USAGE));
    assert_eq!(tokens(&world).await, ("11".to_owned(), "7".to_owned()), "the server's own count applies");
}

/// The kernel's table has the local and the remote address in columns 1 and 2, and the running timer in column 5.
#[tokio::test(flavor = "multi_thread")]
async fn both_connections_of_a_silent_response_have_tcp_keep_alive() {
    let (world, server) = world().await;
    server.will([Reply::unended(&[OPENING, ONE]).then_hang()]);
    let _response = world.begin("anyone", STREAM).await;
    for (column, port) in [(1, world.edge.port()), (2, server.address.port())] {
        let is_probed = |line: &str| {
            let fields = Vec::from_iter(line.split_whitespace());
            fields[column].ends_with(&format!(":{port:04X}")) && fields[5].starts_with("02:")
        };
        let table = || std::fs::read_to_string("/proc/net/tcp").unwrap();
        kit::eventually("the keep-alive timer runs", async || table().lines().any(is_probed)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_events_arrive_whole_however_they_are_chunked() {
    let (world, server) = world().await;
    let long = |words: usize| {
        let text = String::from_iter((0..words).map(|number| format!("{number} ")));
        format!(r#"{{"choices":[{{"index":0,"delta":{{"content":"{text}"}}}}]}}"#)
    };
    let events = [&long(30_000), ONE, &long(500_000), &long(5_000), TWO, USAGE, DONE];
    let events = events.map(|event| format!("data: {event}\n\n"));
    let stream = events.concat();
    let chunked = |chunks: &mut dyn Iterator<Item = &[u8]>| {
        let chunk = |bytes: &[u8]| [format!("{:x}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat();
        let head =
            b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n";
        [head.to_vec(), Vec::from_iter(chunks.chain([&b""[..]]).flat_map(chunk))].concat()
    };
    let by_event = chunked(&mut events.iter().map(String::as_bytes));
    let by_size = [30_000, stream.len()].map(|size| chunked(&mut stream.as_bytes().chunks(size)));
    for bytes in [&by_event].into_iter().chain(&by_size) {
        server.will([Reply::raw(bytes.clone())]);
        assert!(world.ask(WITH_USAGE).await.body == stream);
    }
    server.will([Reply::raw(&by_event[..1 << 20])]);
    let cut = world.ask(WITH_USAGE).await.body;
    assert!(cut.strip_prefix(&events[..2].concat()).is_some_and(|rest| rest.contains("stream_interrupted")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_can_join_the_clients_trace() {
    let (world, server) = world().await;
    let asked = |trace: &str| {
        let request = String::from_utf8(request(STREAM)).unwrap();
        request.replacen("\r\n", &format!("\r\ntraceparent: {trace}\r\n"), 1).into_bytes()
    };
    let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let mut client = Connection::open(world.edge).await.unwrap();
    for sent in [trace, "something else"] {
        server.will([]);
        assert_eq!(client.ask(&asked(sent)).await.unwrap().status, 200);
        let head = server.seen()[0].head.clone();
        assert_eq!(head.contains(&format!("\r\ntraceparent: {trace}\r\n")), sent == trace, "{head}");
        assert_eq!(head.contains("traceparent"), sent == trace, "{head}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn with_traces_a_server_continues_the_span_of_its_attempt() {
    let (server, scene, [nobody]) = (Server::start().await, Scene::set().await, kit::free_addresses());
    let mut resources = scene.resources();
    resources.retain(|resource| *resource != node("us-east", "n1", scene.near.address));
    resources.push(server.resource("us-east/vllm", 8));
    scene.store(&resources);
    let traces = toml::from_str(&format!("endpoint = 'http://{nobody}'\nsample_ratio = 0.0")).ok();
    let file = edge::File { traces, ..scene.file(None) };
    let world = scene.start_as(file).await;
    let (trace, parent) = ("4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7");
    let header = format!("\r\ntraceparent: 00-{trace}-{parent}-01\r\n");
    let asked = String::from_utf8(request(STREAM)).unwrap().replacen("\r\n", &header, 1);
    server.will([]);
    assert_eq!(Connection::open(world.edge).await.unwrap().ask(asked.as_bytes()).await.unwrap().status, 200);
    let head = server.seen()[0].head.clone();
    let (_, rest) = head.split_once(&format!("traceparent: 00-{trace}-")).expect(&head);
    assert!(!rest.starts_with(parent) && rest[16..].starts_with("-01"), "{head}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_quotes_its_key_does_not_tell_the_client() {
    let (server, scene) = (Server::start().await, Scene::set().await);
    let mut resources = scene.resources();
    resources.retain(|resource| !matches!(resource, Resource::Node(_)));
    let Resource::Node(mut node) = server.resource("us-east/vllm", 8) else { unreachable!() };
    let NodeKind::OpenAi(keyless) = &mut node.kind else { unreachable!() };
    keyless.key = "sk-canary/1234".parse().ok();
    resources.push(Resource::Node(node));
    let world = scene.start_from(&resources).await;
    let error = r#"{"error":{"message":"bad request with Bearer sk-canary\/1234","type":"invalid_request_error","code":400}}"#;
    let embed =
        async || world.post("/v1/embeddings", "application/json", r#"{"model":"m","input":"a"}"#).await;
    // A stream is asked for again, without what the edge has added.
    let in_stream = std::iter::repeat_with(|| Reply::events(&[error])).take(8);
    server.will([Reply::json(400, "", error), Reply::json(400, "", error)].into_iter().chain(in_stream));
    for got in [world.ask("").await, embed().await, world.ask(STREAM).await] {
        assert!(got.body.contains("Bearer ****") && !got.body.contains("canary"), "{got:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_whole_response_is_not_changed() {
    let (world, server) = world().await;
    let odd = r#"{ "id":"x", "choices":[ {"message":{"content":"hi"}} ],
        "usage":{"prompt_tokens":3, "completion_tokens":2}, "service_tier":null }"#;
    server.will([Reply::json(200, "", odd)]);
    let got = world.ask("").await;
    assert_eq!((got.status, got.body.as_str()), (200, odd));
    assert_eq!(server.seen()[0].body, body(""));
    assert_eq!(tokens(&world).await, ("3".to_owned(), "2".to_owned()));
    // This response has no length: it ends with the connection.
    server.will([Reply::raw(format!("HTTP/1.0 200 OK\r\n\r\n{odd}"))]);
    assert_eq!(world.ask("").await.body, odd);
    assert!(world.far.seen().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_whole_response_may_take_longer_than_a_first_token() {
    let (world, server) = world_where(|model| model.first_token_seconds = Some(1)).await;
    let body = WHOLE;
    let rest = format!("\r\n\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let late = Duration::from_millis(1_500);
    server.will([Reply::raw("HTTP/1.1 200 OK\r\n").then_write(late, Reply::raw(rest))]);
    let got = world.ask("").await;
    assert_eq!((got.status, got.body.as_str()), (200, body));
    assert!(world.far.seen().is_empty(), "a second attempt would take as long");
    // A retry is possible even after the time limit for a first token.
    let nothing = Reply::raw("HTTP/1.1 200 OK\r\n").then_write(late, Reply::raw("\r\n\r\n"));
    server.will([nothing]);
    assert_eq!(world.ask("").await.status, 200);
    assert_eq!(world.far.seen().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_is_not_counted_as_text() {
    let (world, server) = world().await;
    server.will([Reply::events(&[OPENING, ONE, TWO, DONE])]);
    let image = "iVBORw0KGgo/".repeat(10_000);
    let content = format!(r#"[{{"image_url":"data:image/png;base64,{image}"}}]"#);
    let chat = format!(r#"{{"model":"m","stream":true,"messages":[{{"content":{content}}}]}}"#);
    let got = world.post("/v1/chat/completions", "application/json", chat).await;
    assert_eq!(got.status, 200);
    let prompt: u64 = tokens(&world).await.0.parse().unwrap();
    assert!((100..300).contains(&prompt), "{prompt}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unusable_response_costs_nothing() {
    let (world, server) = world().await;
    server.will([Reply::json(200, "", r#"{"choices":[{"message":{}}],"usage":{"completion_tokens":2}}"#)]);
    let asked = r#"{"model":"m","input":"hi"}"#;
    let got = world.post("/v1/responses", "application/json", asked).await;
    assert!(got.status == 503 && got.body.contains("upstream_failed"), "{got:?}");
    assert_eq!(tokens(&world).await.1, "0");
}

/// Each of these fails before the client has received anything, so the agent far away answers instead.
#[tokio::test(flavor = "multi_thread")]
async fn a_failure_before_the_first_token_is_retried_elsewhere() {
    let (world, server) = world().await;
    // The first request may reuse the probe's connection.
    server.until_probed().await;
    let huge = format!("HTTP/1.1 200 OK\r\nx: {}\r\n\r\n", "x".repeat(70_000));
    let smuggled = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n";
    for reply in [
        Reply::raw(""),
        Reply::raw("HTTP/1.1 200 OK\r\ncontent-le"),
        Reply::raw("SSH-2.0-OpenSSH_9.2\r\n\r\n"),
        Reply::raw(huge),
        Reply::raw(smuggled),
        Reply::raw("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nnonsense\r\n"),
        Reply::unended(&[]),
        Reply::unended(&[OPENING]),
        Reply::events(&[OPENING]),
        Reply::events(&["<html>", DONE]),
        Reply::events(&[r#"{"error":{"message":"out of memory"}}"#]),
        Reply::json(200, "", "<html>"),
        Reply::json(500, "", "a crash"),
        Reply::json(302, "location: http://elsewhere/\r\n", ""),
        Reply::json(401, "", r#"{"error":{"message":"whose key is this?"}}"#),
        Reply::json(404, "", r#"{"error":{"message":"no such model"}}"#),
        Reply::json(429, "", "{}"),
        Reply::json(503, "", "{}"),
    ] {
        server.will([reply.clone()]);
        world.far.will([]);
        let got = world.ask(STREAM).await;
        let shown = format!("{reply:?}").chars().take(200).collect::<String>();
        assert_eq!(got.status, 200, "{shown}: {}", got.body);
        assert!(
            got.body.contains("three") && got.body.ends_with("data: [DONE]\n\n"),
            "{shown}: {}",
            got.body
        );
        assert!(!got.body.contains("key"), "{shown}: {}", got.body);
        assert_eq!((server.seen().len(), world.far.seen().len()), (1, 1), "{shown}");
        // More successes than failures, so that the breaker stays closed.
        for _ in 0..2 {
            assert!(world.ask(STREAM).await.body.contains("two"), "{shown}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_whole_response_is_retried_elsewhere() {
    let (world, server) = world().await;
    for reply in [
        Reply::raw("HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n{\"choices\":"),
        Reply::json(200, "", r#"{"choices":["#),
        Reply::json(200, "", r#"{"error":{"message":"no"}}"#),
    ] {
        server.will([reply.clone()]);
        world.far.will([]);
        let got = world.ask("").await;
        assert_eq!(got.status, 200, "{reply:?}: {}", got.body);
        assert!(got.body.contains("one two three"), "{reply:?}: {}", got.body);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_breaks_later_ends_with_an_error() {
    let (world, server) = world().await;
    server.will([Reply::unended(&[OPENING, ONE]).then_close_on_cue()]);
    let (status, headers, body) = world.begin("anyone", STREAM).await;
    let got = crate::world::got((status, headers, body), || server.go_on()).await;
    assert!(got.whole && got.body.contains("one "), "{}", got.body);
    assert!(got.body.contains(r#""code":"stream_interrupted""#), "{}", got.body);
    assert!(!got.body.contains("[DONE]") && world.far.seen().is_empty(), "{}", got.body);
}

/// There can be several finish reasons, and usage may follow late. Only `[DONE]` or the end of the body ends a stream.
#[tokio::test(flavor = "multi_thread")]
async fn a_finish_reason_alone_does_not_end_a_servers_stream() {
    let (world, server) = world().await;
    server.will([Reply::unended(&[ONE, TWO]).then_close_on_cue()]);
    let broken = crate::world::got(world.begin("anyone", STREAM).await, || server.go_on()).await;
    assert!(broken.whole && broken.body.contains("two"), "{}", broken.body);
    assert!(broken.body.contains(r#""code":"stream_interrupted""#), "{}", broken.body);
    assert!(!broken.body.contains("[DONE]"), "{}", broken.body);

    let rest = Reply::events(&[USAGE, DONE]);
    server.will([Reply::unended(&[ONE, TWO]).then_write(Duration::from_millis(400), rest)]);
    let late = world.ask(WITH_USAGE).await;
    let events = [ONE, TWO, USAGE, DONE].map(|event| format!("data: {event}\n\n")).concat();
    assert_eq!((late.body, late.whole), (events, true));
    assert_eq!(tokens(&world).await.1, (2 + 7).to_string());
}

/// Servers report usage at the end, which this client does not wait for.
#[tokio::test(flavor = "multi_thread")]
async fn a_prompt_costs_what_the_server_counted_for_others_like_it() {
    let (world, server) = world().await;
    let counted =
        r#"{"choices":[{"message":{"content":"hi"}}],"usage":{"prompt_tokens":7,"completion_tokens":1}}"#;
    server.will([Reply::json(200, "", counted), Reply::unended(&[ONE]).then_hang()]);
    // As long as the stream's.
    assert_eq!(world.ask(r#", "stream":null"#).await.status, 200);
    assert_eq!(tokens(&world).await.0, "7");
    let (_, _, mut response) = world.begin("anyone", STREAM).await;
    response.frame().await.unwrap().unwrap();
    drop(response);
    server.until_left().await;
    assert_eq!(tokens(&world).await, ("14".to_owned(), "2".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_of_the_request_is_passed_on() {
    let (world, server) = world().await;
    let refusal = r#"{"error":{"message":"no such tool","code":"invalid_value"}}"#;
    server.will([Reply::json(400, "", refusal)]);
    let got = world.ask("").await;
    assert_eq!((got.status, got.body.as_str()), (400, refusal));
    server.will([Reply::json(413, "", "<html>too large</html>")]);
    let got = world.ask("").await;
    assert!(got.status == 413 && got.body.starts_with(r#"{"error":{"#), "{got:?}");
    assert!(world.far.seen().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_inside_a_stream_is_passed_on_too() {
    let (world, server) = world().await;
    let refusal = r#"{"error":{"message":"too long","type":"BadRequestError","param":null,"code":400}}"#;
    for _ in 0..8 {
        server.will([Reply::events(&[refusal, DONE])]);
        let got = world.ask(STREAM).await;
        assert_eq!((got.status, got.body.as_str()), (400, refusal));
    }
    assert!(world.ask(STREAM).await.body.contains("two"), "no breaker opened");
    assert!(world.far.seen().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_responses_are_unpacked() {
    let (world, server) = world().await;
    let packed = |body: &str| {
        let mut packer = GzEncoder::new(Vec::new(), Compression::fast());
        packer.write_all(body.as_bytes()).unwrap();
        packer.finish().unwrap()
    };
    let response = |kind: &str, body: Vec<u8>| {
        let head = format!(
            "HTTP/1.1 200 OK\r\ncontent-type: {kind}\r\ncontent-encoding: gzip\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        Reply::raw([head.as_bytes(), &body].concat())
    };
    let whole = WHOLE;
    let stream = [OPENING, ONE, TWO, DONE].map(|event| format!("data: {event}\n\n")).concat();
    server.will([response("application/json", packed(whole))]);
    assert_eq!(world.ask("").await.body, whole);
    server.will([response("text/event-stream", packed(&stream))]);
    assert_eq!(world.ask(STREAM).await.body, stream);
    server.will([response("application/json", packed(whole))]);
    let passed = world.post("/v1/embeddings", "application/json", r#"{"model":"m","input":"hi"}"#).await;
    assert_eq!(passed.body, whole);
    assert!(world.far.seen().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_content_type_is_passed_on_although_it_is_not_ascii() {
    let (world, server) = world().await;
    let kind = "audio/mpeg; name=grüße.mp3";
    let response = format!("HTTP/1.1 200 OK\r\ncontent-type: {kind}\r\ncontent-length: 3\r\n\r\nID3");
    server.will([Reply::raw(response.into_bytes())]);
    let got = world.post("/v1/audio/speech", "application/json", r#"{"model":"m","input":"hi"}"#).await;
    assert_eq!((got.status, got.body.as_str()), (200, "ID3"));
    assert_eq!(got.headers["content-type"].as_bytes(), kind.as_bytes());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_names_a_pause_gets_it() {
    let (world, server) = world().await;
    server.will([Reply::json(429, "retry-after: 60\r\n", "{}")]);
    for _ in 0..8 {
        assert!(world.ask(STREAM).await.body.contains("three"));
    }
    assert_eq!(server.seen().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_room_stays_in_use() {
    let (world, server) = world().await;
    server.will(std::iter::repeat_n(Reply::json(429, "", "{}"), 8));
    for _ in 0..8 {
        assert!(world.ask(STREAM).await.body.contains("three"));
    }
    assert!(world.ask(STREAM).await.body.contains("two"), "no breaker opened");
    // Requests that the server cannot serve do not block those that it can.
    for status in [404, 405] {
        server.will(std::iter::repeat_n(Reply::json(status, "", "{}"), 8));
        for _ in 0..8 {
            assert!(world.ask(STREAM).await.body.contains("three"));
        }
        assert!(world.ask(STREAM).await.body.contains("two"), "no breaker opened by {status}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_are_reused_and_dead_ones_cause_no_errors() {
    let (world, server) = world().await;
    server.will([]);
    // Connections to servers belong to the thread of the client's connection.
    let mut client = Connection::open(world.edge).await.unwrap();
    for _ in 0..5 {
        assert_eq!(client.ask(&request(STREAM)).await.unwrap().status, 200);
    }
    // A probe may be using one of them.
    let used: BTreeSet<usize> = server.seen().iter().map(|seen| seen.connection).collect();
    assert!(used.len() <= 2, "{used:?}");
    for _ in 0..20 {
        // A server may close a connection at any time, without notice.
        server.will([Reply::events(&[ONE, TWO, DONE]).then_close()]);
        assert!(world.ask(STREAM).await.body.contains("two"));
        assert!(world.ask(STREAM).await.body.contains("two"));
        assert!(world.far.seen().is_empty(), "no other node was asked");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_leaves_closes_the_servers_connection() {
    let (world, server) = world().await;
    for has_token in [false, true] {
        server.will([Reply::unended(if has_token { &[ONE] } else { &[] }).then_hang()]);
        tokio::select! {
            _ = world.begin("anyone", STREAM) => {}
            () = server.until_asked(), if !has_token => {}
        }
        server.until_left().await;
    }
}

/// The only agent is drained and then dies, and the remaining server cannot resume. Each resume is refused at once, and
/// the client must still be able to cancel.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_can_cancel_a_stream_that_no_server_can_resume() {
    let server = Server::start().await;
    let scene = Scene::set().await;
    let mut resources = scene.resources();
    let far = node("eu-west", "n1", scene.far.address);
    resources.retain(|resource| *resource != far);
    resources.push(server.resource("eu-west/vllm", 8));
    let voter = scene.voter(resources).await;
    let world = scene.start(Some(&voter)).await;
    world.until_ready().await;
    server.until_probed().await;
    world.near.until_probed().await;
    world.near.will([Act::HangAfter(1)]);
    let left = world.near.left();
    let stuck = world.begin("anyone", STREAM).await;
    voter.change(vec![Change::Put(drain("us-east/n1"))]).await.unwrap();
    world.near.answer_no_probes();
    // Long enough for the edge to notice, and to suspect the stream more than once.
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!((world.near.seen().len(), server.seen().len()), (1, 0), "no node must get a resume");
    let page = world.admin(&format!("/requests/{}", stuck.1["x-request-id"].to_str().unwrap())).await;
    let page: serde_json::Value = serde_json::from_str(&page.body).unwrap();
    let steps = page["steps"].as_array().unwrap().iter();
    let tries: Vec<u64> = steps
        .filter(|step| step["what"] == "suspected")
        .map(|step| step["at_us"].as_u64().unwrap())
        .collect();
    let is_patient = tries.windows(2).all(|two| two[1] - two[0] >= 1_000_000);
    assert!(tries.len() > 1 && is_patient, "it must be tried again, but not at once: {tries:?}");
    drop(stuck);
    tokio::time::timeout(SOON, left).await.expect("the request was not cancelled").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_outlasts_two_servers_that_freeze() {
    let scene = Scene::set().await;
    let servers = [Server::start().await, Server::start().await, Server::start().await];
    let mut resources = scene.resources();
    resources.retain(|resource| !matches!(resource.kind(), Kind::Node | Kind::Deployment | Kind::Version));
    for (server, key) in servers.iter().zip(["us-east/s1", "us-east/s2", "us-east/s3"]) {
        server.will([Reply::unended(&[]).then_freeze()]);
        resources.push(server.resource(key, 8));
    }
    let world = scene.start_from(&resources).await;
    world.until_metric("rhumb_edge_nodes_serving", |count| count == 3.0).await;
    let unasked = || servers.iter().filter(|server| server.seen().is_empty());
    let spare_the_last = async {
        kit::eventually_within("two are asked", 6 * SOON, async || unasked().count() == 1).await;
        unasked().for_each(|server| server.will([]));
    };
    let (got, ()) = tokio::join!(world.ask(STREAM), spare_the_last);
    assert!(got.status == 200 && got.body.contains("two"), "{got:?}");
}

/// Its model needs neither a version nor a deployment.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_needs_only_a_node_resource() {
    let server = Server::start().await;
    let scene = Scene::set().await;
    let mut resources = scene.resources();
    let is_left_out = |kind| matches!(kind, Kind::Node | Kind::Deployment | Kind::Version);
    resources.retain(|resource| !is_left_out(resource.kind()));
    resources.push(server.resource("us-east/vllm", 8));
    let world = scene.start_from(&resources).await;
    server.until_probed().await;
    world.until_ready().await;
    assert!(world.ask(STREAM).await.body.contains("two"));
    let models = world.get("anyone", "/v1/models").await.body;
    assert!(models.contains(r#""id":"m""#) && !models.contains("another"), "{models}");
}
