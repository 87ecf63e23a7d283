//! Receives a request: first the head, then, after authentication, the whole body.

use crate::base::alarm::timeout;
use crate::base::network::client::{Api, Client};
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::steps::request::Kind;
use crate::steps::request::body_bytes::{BODY_BYTES_MAX, BodyBytes};
use batch::call::Call;
use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, HeaderName, TRANSFER_ENCODING};
use openai::Endpoint;
use std::time::Duration;

/// The operation that a method and a path request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    Post(Kind),
    ListModels,
    ListVoices,
    ShowModel(String),
    Stored(Box<Call>),
}

/// Finds the operation. Paths are never normalised: only the exact spelling is accepted, so authorisation and routing
/// cannot read a path in different ways.
pub(crate) fn head(client: &mut Client) -> Result<Target, Refusal> {
    let is_served = client
        .header(const { HeaderName::from_static("anthropic-version") })
        .map(openai::messages::is_served);
    let path = client.path();
    // Only the list of models has the same path in both APIs.
    if path.starts_with("/v1/messages") || is_served.is_some() && path.starts_with("/v1/models") {
        client.api = Api::Anthropic;
        if is_served == Some(false) {
            return Err(Refusal::AnthropicVersion);
        }
    }
    if !client.names_its_host() {
        return Err(Refusal::NoHost);
    }
    target(client.method(), client.path()).map_err(|refusal| match refusal {
        Refusal::WrongMethod { allowed: "POST" } if asks_for_websocket(client) => Refusal::WebSocket,
        refusal => refusal,
    })
}

/// Checks the head of a request for a path that can only be read.
pub(crate) fn head_of_read(client: &Client) -> Result<(), Refusal> {
    match client.method() {
        _ if !client.names_its_host() => Err(Refusal::NoHost),
        "GET" | "HEAD" => Ok(()),
        _ => Err(Refusal::WrongMethod { allowed: "GET, HEAD" }),
    }
}

pub(crate) fn asks_for_websocket(client: &Client) -> bool {
    let mut protocols = client.header("upgrade").unwrap_or_default().split(|byte| *byte == b',');
    client.method() == "GET" && protocols.any(|name| name.trim_ascii().eq_ignore_ascii_case(b"websocket"))
}

pub(crate) fn target(method: &str, path: &str) -> Result<Target, Refusal> {
    let post = |kind| match method {
        "POST" => Ok(Target::Post(kind)),
        _ => Err(Refusal::WrongMethod { allowed: "POST" }),
    };
    let get = |target| match method {
        "GET" | "HEAD" => Ok(target),
        _ => Err(Refusal::WrongMethod { allowed: "GET, HEAD" }),
    };
    match path {
        _ if let Some((_, kind)) = BODY_PATHS.iter().find(|(known, _)| *known == path) => post(*kind),
        openai::realtime::PATH => {
            Err(Refusal::BadUpgrade("it must be a GET with `upgrade: websocket`, over HTTP/1.1"))
        }
        "/v1/models" => get(Target::ListModels),
        openai::pass_through::VOICES => get(Target::ListVoices),
        _ if let Some(path) = openai::pass_through::path(path) => post(Kind::PassThrough(path)),
        _ if let Some(call) = Call::parse(method, path) => {
            call.map(|call| Target::Stored(call.into())).map_err(|allowed| Refusal::WrongMethod { allowed })
        }
        _ => match path.strip_prefix("/v1/models/").and_then(percent_decoded) {
            Some(model) if !model.is_empty() => get(Target::ShowModel(model)),
            _ => Err(Refusal::UnknownPath { path: path.chars().take(PATH_SHOWN_MAX).collect() }),
        },
    }
}

/// Model names may contain a slash, which SDKs send as `%2F`.
pub(crate) fn percent_decoded(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        if byte == b'%' {
            let digits = [rest.next()?, rest.next()?];
            if !digits.iter().all(u8::is_ascii_hexdigit) {
                return None;
            }
            bytes.push(u8::from_str_radix(std::str::from_utf8(&digits).ok()?, 16).ok()?);
        } else {
            bytes.push(byte);
        }
    }
    String::from_utf8(bytes).ok()
}

pub(crate) fn model_in_query(client: &Client) -> Result<String, Refusal> {
    Ok(in_query(client.query(), "model").ok_or(openai::BadRequest::NoModel)?)
}

pub(crate) fn in_query(query: &str, name: &str) -> Option<String> {
    percent_decoded(query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?)
}

pub(crate) fn content_type(client: &Client) -> Result<Option<String>, Refusal> {
    let Some(kind) = client.header("content-type") else { return Ok(None) };
    let kind = std::str::from_utf8(kind).ok().filter(|kind| {
        kind.len() <= CONTENT_TYPE_BYTES_MAX && kind.bytes().all(|byte| matches!(byte, b' '..=b'~'))
    });
    Ok(Some(kind.ok_or(Refusal::ContentType)?.to_owned()))
}

/// The header by which traces are joined, if it has the known form. So it contains nothing that could end the line.
pub(crate) fn traceparent(client: &Client) -> Option<String> {
    let is_known = |value: &&[u8]| {
        value.len() <= TRACEPARENT_BYTES_MAX
            && value.iter().all(|byte| byte.is_ascii_hexdigit() || *byte == b'-')
    };
    let value = client.header(TRACEPARENT).filter(is_known)?;
    Some(String::from_utf8_lossy(value).into_owned())
}

/// How often the client has already retried this request, from the header that OpenAI's SDKs send.
pub(crate) fn retries(client: &Client) -> u32 {
    let retries = client
        .header(const { HeaderName::from_static("x-stainless-retry-count") })
        .and_then(|count| std::str::from_utf8(count).ok());
    retries.and_then(|count| count.parse().ok()).unwrap_or(0)
}

/// Receives the whole body in one piece, because a later attempt may have to send it again.
pub(crate) async fn body(client: &mut Client, mut held: BodyBytes) -> Result<(Bytes, BodyBytes), Stop> {
    let announced = announced_length(client)?;
    if announced > BODY_BYTES_MAX {
        return Err(TOO_LARGE.into());
    }
    held.grow(announced)?;
    client.invite_body().await?;
    if client.can_read_in_place(announced) {
        let room = Vec::with_capacity(announced.min(FIRST_CAPACITY));
        return Ok((Box::pin(client.read_in_place(announced, room, BODY_DEADLINE)).await?, held));
    }
    let receive = async {
        let mut body = BytesMut::new();
        while let Some(part) = client.read_body().await? {
            if body.is_empty() {
                if part.len() == announced && client.has_sent_all() {
                    return Ok(part);
                }
                body.reserve(announced.min(FIRST_CAPACITY));
            }
            if body.len() + part.len() > BODY_BYTES_MAX {
                return Err(Stop::from(TOO_LARGE));
            }
            body.extend_from_slice(&part);
            held.grow(body.len())?;
        }
        Ok(body.freeze())
    };
    // `read_body` only ends a client that stalls or trickles, so a slow one could still hold memory for long.
    let body = timeout(BODY_DEADLINE, receive).await;
    let body = body.unwrap_or(Err(Refusal::BodyTooSlow(BODY_DEADLINE).into()))?;
    Ok((body, held))
}

/// Zero if there is none. It fails for a body that is encoded.
pub(crate) fn announced_length(client: &Client) -> Result<usize, Refusal> {
    if let Some(encoding) = client.header(CONTENT_ENCODING).filter(|encoding| *encoding != b"identity") {
        let encoding = String::from_utf8_lossy(encoding).chars().take(ENCODING_SHOWN_MAX).collect();
        return Err(Refusal::Encoded { encoding });
    }
    let codings = client.header(TRANSFER_ENCODING);
    if let Some(codings) = codings.filter(|codings| !codings.eq_ignore_ascii_case(b"chunked")) {
        let encoding = String::from_utf8_lossy(codings).chars().take(ENCODING_SHOWN_MAX).collect();
        return Err(Refusal::Encoded { encoding });
    }
    let length = client.header(CONTENT_LENGTH).and_then(|length| std::str::from_utf8(length).ok());
    // A length that does not fit into a number is too long in any case.
    Ok(length.map_or(0, |length| length.trim().parse().unwrap_or(usize::MAX)))
}

/// The paths whose body the edge understands. The table of promises has a row for each.
pub(crate) const BODY_PATHS: [(&str, Kind); 5] = [
    ("/v1/chat/completions", Kind::Generate(Endpoint::Chat)),
    ("/v1/completions", Kind::Generate(Endpoint::Completions)),
    ("/v1/responses", Kind::Respond),
    ("/v1/messages", Kind::Message),
    ("/v1/messages/count_tokens", Kind::CountTokens),
];
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
/// The version in use has 55. Later ones may be longer.
const TRACEPARENT_BYTES_MAX: usize = 128;
const TOO_LARGE: Refusal = Refusal::BodyTooLarge { max: BODY_BYTES_MAX };
/// 32 MiB at 2 Mbit/s.
const BODY_DEADLINE: Duration = Duration::from_secs(140);
/// The most memory to reserve for an announced length before the bytes arrive.
const FIRST_CAPACITY: usize = 1 << 20;
/// The boundary of a form has at most 70 bytes.
const CONTENT_TYPE_BYTES_MAX: usize = 256;
const PATH_SHOWN_MAX: usize = 128;
const ENCODING_SHOWN_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_paths_are_accepted() {
        let chat = Target::Post(Kind::Generate(Endpoint::Chat));
        assert_eq!(target("POST", "/v1/chat/completions"), Ok(chat));
        assert_eq!(target("GET", "/v1/models/meta%2FLlama"), Ok(Target::ShowModel("meta/Llama".into())));
        assert_eq!(target("POST", "/v1/rerank"), Ok(Target::Post(Kind::PassThrough("/v1/rerank"))));
        let wrong = Err(Refusal::WrongMethod { allowed: "POST" });
        for path in ["/v1/chat/completions", "/v1/responses", "/v1/embeddings"] {
            assert_eq!(target("BREW", path), wrong, "{path}");
        }
        for path in [
            "/",
            "//v1/chat/completions",
            "/v1/chat/completions/",
            "/v1/../v1/chat/completions",
            "/V1/chat/completions",
            "/v1/responses/resp_1",
            "/v1/images",
            "/v1/chat%2Fcompletions",
            "/v1/models/",
            "/v1/models/%zz",
            "/v1/models/%ff",
            "/v1/models/%+f",
        ] {
            assert!(matches!(target("POST", path), Err(Refusal::UnknownPath { .. })), "{path}");
        }
    }
}
