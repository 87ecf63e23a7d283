//! Sends a request as a turn of the Responses API, on a WebSocket that later turns use again.

use super::{Client, Content, REFUSAL_BYTES_MAX, WHOLE_BYTES_MAX, Watched, code, whole};
use crate::arrivals::Arrival;
use crate::record::{Kind, Outcome, Received};
use crate::response::{self, Stream, UPGRADED};
use crate::target::{Target, code_and_reason};
use http::header::{HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY};
use http_body_util::Empty;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::json;
use websocket::{Message, Role, WebSocket};

impl Client {
    pub(super) fn turn_body(&self, arrival: &Arrival) -> Bytes {
        let mut body = json!({
            "type": "response.create", "model": self.model, "input": arrival.prompt.text(),
            "max_output_tokens": arrival.output_tokens, "store": false,
        });
        if self.ignore_eos {
            body["ignore_eos"] = true.into();
        }
        body.to_string().into()
    }

    pub(super) async fn take_turn(
        &self,
        target: &Target,
        content: Content,
        watched: &mut Watched,
    ) -> Outcome {
        let mut socket = match target.socket() {
            Some(socket) => socket,
            None => match self.open(target, content.authorization).await {
                Ok(socket) => socket,
                Err(outcome) => return outcome,
            },
        };
        socket.outbox().text(&[&content.body]);
        let (mut stream, Watched { began, seen, status, .. }) = (Stream::default(), watched);
        let outcome = loop {
            let message = match socket.next().await {
                Ok(Message::Text(message)) => message,
                Ok(Message::Binary(_)) => return Outcome::from_early_end(seen, *status, "bad_event"),
                Err(_) if status.is_some() => return Outcome::from_early_end(seen, *status, "cut"),
                Err(_) => return Outcome::from_early_end(seen, None, "closed"),
            };
            *status = Some(UPGRADED);
            if let Some(outcome) = stream.read_turn(message.as_bytes(), seen, began.elapsed()) {
                break outcome;
            }
        };
        // More events of a broken turn may follow, and the server closes the connection after a 401.
        let is_unauthorized = outcome.cause().is_some_and(|cause| cause.status == Some(401));
        if matches!(outcome.kind(), Kind::Served | Kind::Refused) && !is_unauthorized {
            target.give_back_socket(socket);
        }
        outcome
    }

    /// Fails with the result of the turn that needs it.
    async fn open(&self, target: &Target, authorization: Option<HeaderValue>) -> Result<WebSocket, Outcome> {
        let failed = |code| Outcome::from_early_end(&Received::default(), None, code);
        let head = self.head(target, "responses", authorization);
        let head = websocket::upgrade_headers()
            .into_iter()
            .fold(head, |head, (name, value)| head.header(name, value));
        let request = head.body(Empty::<Bytes>::new()).expect("host and path come from a URL");
        let expected = websocket::accept_key(request.headers()[SEC_WEBSOCKET_KEY].as_bytes());
        let stream = target.stream().await.map_err(|error| failed(code_and_reason(&error).0))?;
        let (mut sender, driver) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|it| failed(code(&it)))?;
        tokio::spawn(driver.with_upgrades());
        let response = sender.send_request(request).await.map_err(|error| failed(code(&error)))?;
        let status = response.status().as_u16();
        if status != UPGRADED {
            let body = whole(response.into_body(), REFUSAL_BYTES_MAX).await;
            return Err(response::refused(status, &body.unwrap_or_default()));
        }
        if response.headers().get(SEC_WEBSOCKET_ACCEPT).and_then(|it| it.to_str().ok()) != expected.as_deref()
        {
            return Err(failed("bad_http"));
        }
        let upgraded = hyper::upgrade::on(response).await.map_err(|error| failed(code(&error)))?;
        Ok(WebSocket::new(Box::new(TokioIo::new(upgraded)), Role::Client, WHOLE_BYTES_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::send::tests::{arrival, client};
    use outbound::Trust;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;
    use tokio::time::Instant;
    use tokio_util::sync::CancellationToken;

    const TEXT: &str = r#"{"type":"response.output_text.delta","delta":"a"}"#;
    const END: &str = r#"{"type":"response.completed"}"#;
    const REFUSAL: &str = r#"{"type":"error","status":429,"error":{"code":"c"}}"#;

    async fn accept(listener: &TcpListener) -> WebSocket {
        let (mut lines, mut accept) = (BufReader::new(listener.accept().await.unwrap().0).lines(), None);
        while let Some(line) = lines.next_line().await.unwrap().filter(|line| !line.is_empty()) {
            let key = line.strip_prefix("sec-websocket-key: ");
            accept = accept.or(key.and_then(|key| websocket::accept_key(key.as_bytes())));
        }
        let (mut stream, accept) = (lines.into_inner(), accept.unwrap());
        let head = format!("HTTP/1.1 101 OK\r\nupgrade: websocket\r\nsec-websocket-accept: {accept}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        WebSocket::new(Box::new(stream), Role::Server, 1 << 16)
    }

    #[tokio::test]
    async fn a_connection_carries_turns_until_one_breaks() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/v1", listener.local_addr().unwrap());
        tokio::spawn(async move {
            for turns in [&[&[TEXT, END][..], &[REFUSAL], &[TEXT]][..], &[&[TEXT, END]]] {
                let mut socket = accept(&listener).await;
                for events in turns {
                    socket.next().await.unwrap();
                    events.iter().for_each(|event| socket.outbox().text(&[event.as_bytes()]));
                    std::future::poll_fn(|cx| socket.poll_send(cx)).await.unwrap();
                }
            }
        });
        let client = Client { websocket: true, ..client(Target::new(&url, None, Trust::System).unwrap()) };
        for kind in [Kind::Served, Kind::Refused, Kind::Broken, Kind::Served] {
            let outcome = client.send(arrival(), Instant::now(), &CancellationToken::new()).await.outcome;
            assert_eq!(outcome.kind(), kind, "{outcome:?}");
        }
    }
}
