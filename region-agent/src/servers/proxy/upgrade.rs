//! Opens a WebSocket to a hosted server, and carries its bytes in the bodies of the edge's request and of the response. The
//! edge reads and writes the frames.

use super::{Body, TO_EDGE, connect, only, text};
use bytes::{Bytes, BytesMut};
use futures_util::stream::unfold;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::TokioIo;
use std::io;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::task::AbortOnDropHandle;

/// `held` is kept until the session ends.
pub(super) async fn open(
    address: SocketAddr,
    mut request: Request<()>,
    mut from_edge: Incoming,
    held: impl Send + 'static,
) -> io::Result<Response<Body>> {
    for (name, value) in websocket::upgrade_headers() {
        request.headers_mut().insert(name, HeaderValue::try_from(value).expect("they are ASCII"));
    }
    let (mut sender, connection) = connect(address).await?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection.with_upgrades()));
    let response =
        sender.send_request(request.map(|()| Empty::<Bytes>::new())).await.map_err(io::Error::other)?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        // Status 200 would tell the edge that the WebSocket is open.
        let status = if response.status().is_success() { StatusCode::NOT_FOUND } else { response.status() };
        let mut refusal = text(status, "the server has not accepted a WebSocket");
        *refusal.headers_mut() = only(response.headers(), &TO_EDGE[3..]);
        return Ok(refusal);
    }
    let (reader, mut writer) =
        tokio::io::split(TokioIo::new(hyper::upgrade::on(response).await.map_err(io::Error::other)?));
    let upload = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Some(Ok(frame)) = from_edge.frame().await {
            writer.write_all(&frame.into_data().unwrap_or_default()).await?;
        }
        writer.shutdown().await
    }));
    let download = unfold((reader, upload, held), async |mut state| {
        let mut bytes = BytesMut::with_capacity(READ_BYTES);
        state.0.read_buf(&mut bytes).await.ok().filter(|read| *read > 0)?;
        Some((Ok(Frame::data(bytes.freeze())), state))
    });
    Ok(Response::new(StreamBody::new(download).boxed_unsync()))
}

const READ_BYTES: usize = 8 << 10;
