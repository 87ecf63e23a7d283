//! Uploads, downloads and deletes files, in little memory.

use super::{Begun, CALL_BYTES, Located, Shelf, new_id};
use crate::base::network::client::Client;
use crate::base::quota::charge::ExpectedUse;
use crate::base::quota::estimate::{Expected, Size, Tokens};
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::batches::stores::account::Room;
use crate::features::batches::stores::store::{CHUNK_BYTES, PART_BYTES, Unavailable, Upload, chunks};
use crate::steps::record::Record;
use crate::steps::request::body_bytes::BodyBytes;
use crate::steps::request::receive;
use batch::file::{BYTES_MAX, File, Form};
use batch::names::{DATA, Item, Kind};
use batch::totals::Totals;
use bytes::Bytes;
use openai::multipart::stream::{Piece, Reader};
use serde_json::{Value, json};
use types::intent::Limit;

impl Shelf<'_> {
    pub(super) async fn upload(
        &self,
        client: &mut Client,
        held: &mut BodyBytes,
        record: &mut Record<'_>,
    ) -> Result<Value, Stop> {
        let reader = Reader::new(&receive::content_type(client)?.unwrap_or_default())?;
        let announced = receive::announced_length(client)?;
        if announced as u64 > UPLOAD_BYTES_MAX {
            return Err(TOO_LARGE.into());
        }
        // Up to three parts are in memory at once. A body without a length may be of any size.
        let part_bytes = if announced == 0 { PART_BYTES } else { announced.min(PART_BYTES) };
        held.grow(CALL_BYTES + 3 * part_bytes)?;
        self.count_as_request(client, record).await?;
        let id = new_id(self.edge, self.caller)?;
        let store = self.edge.stores.current(&id.region).map_err(Refusal::from)?.ok_or(Refusal::NoStore)?;
        let Begun { located, marker, mut room } =
            self.add(store, (Kind::File, id), announced as u64, Item::end).await?;
        let Located { store, item, .. } = &located;
        let marked = (marker.until, marker.revision);
        let stored = async {
            let mut upload = store.upload(&item.name(DATA)).await?;
            let received = receive_form(client, reader, &mut upload, &mut room).await;
            let into_file = |form: Form| Ok(form.into_file(item.id.clone(), self.caller.key_id(), marked)?);
            let file = upload.end(received.and_then(into_file)).await?;
            if file.expires < marker.until {
                store.mark(item, file.expires, marker.revision).await?;
            }
            store.write_file(item, file.clone()).await?;
            self.check_not_erased(&marker)?;
            Ok(file)
        };
        let stored = stored.await;
        match &stored {
            // A write without a response may still arrive, so its marker stays to have it erased in time.
            Err(Stop::Refused(Refusal::StoreUnavailable(_))) => drop(store.erase(item).await),
            Err(_) => drop(self.remove(&located, Some((&[marker.until], marker.revision))).await),
            Ok(file) => room.used(file.bytes),
        }
        Ok(stored?.for_client())
    }

    /// Takes one of the tenant's requests per minute. No model works for an upload, so other limits do not count it.
    pub(super) async fn count_as_request(
        &self,
        client: &mut Client,
        record: &mut Record<'_>,
    ) -> Result<(), Refusal> {
        let tokens = Expected::exactly(Tokens { prompt: 0, output: 0 });
        let expected = ExpectedUse { model: "", requests: 1, tokens, price: None };
        let reservation = self.edge.reserve_only(Limit::RequestsPerMinute, self.caller, expected).await?;
        client.tell_limits(reservation.left().headers());
        record.reserved(reservation, None, Size::from_tokens(0), false);
        Ok(())
    }

    pub(super) async fn file(
        &self,
        located @ Located { store, item, .. }: &Located,
    ) -> Result<Option<File>, Unavailable> {
        let file = store.file(item).await?.filter(|file| self.edge.clock.wall() < file.expires);
        Ok(file.map(|file| File { expires: file.expires.min(located.end()), ..file }))
    }

    pub(super) async fn download(
        &self,
        located: &Located,
        client: &mut Client,
        held: &mut BodyBytes,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        let File { bytes, .. } = self.file(located).await?.ok_or(Refusal::NotFound(Kind::File))?;
        held.grow(CALL_BYTES + bytes.min(CHUNK_BYTES) as usize)?;
        client.add_header("x-content-type-options", "nosniff");
        client.begin(200, Some("application/octet-stream"), Some(bytes), record.request_id()).await?;
        for range in chunks(bytes) {
            // It is too late for a status. The client notices that the content is shorter than its length.
            let chunk = located.store.get_range(&located.item.name(DATA), range).await.ok().flatten();
            client.write(chunk.ok_or(Stop::ClientGone)?, false).await?;
        }
        client.write(Bytes::new(), true).await?;
        record.complete();
        Ok(())
    }

    pub(super) async fn delete_file(&self, located: &Located) -> Result<Value, Refusal> {
        if !self.remove_file(located).await? {
            return Err(Refusal::NotFound(Kind::File));
        }
        Ok(json!({"id": located.item.public_id(), "object": "file", "deleted": true}))
    }

    /// Returns false if it does not exist. One that is damaged can still be deleted.
    pub(super) async fn remove_file(&self, located: &Located) -> Result<bool, Unavailable> {
        let file = located.store.file(&located.item).await;
        if file
            .as_ref()
            .map_or_else(|error| error.is_damage, |file| file.as_ref().is_some_and(File::is_document))
        {
            self.remove_from_vector_stores(located).await?;
        }
        match file {
            Ok(Some(File { expires, .. })) if expires <= self.edge.clock.wall() => return Ok(false),
            Ok(Some(File { marked: Some((until, revision)), expires, .. })) => {
                self.remove(located, Some((&[until, expires], revision))).await?;
            }
            Ok(Some(_)) | Err(Unavailable { is_damage: true, .. }) => self.remove(located, None).await?,
            other => return other.map(|_| false),
        }
        Ok(true)
    }
}

/// Its fields may come before or after the file.
async fn receive_form(
    client: &mut Client,
    mut reader: Reader,
    upload: &mut Upload<'_>,
    room: &mut Room,
) -> Result<Form, Stop> {
    let (mut form, mut received, mut has_ended) = (Form::default(), 0, false);
    client.invite_body().await?;
    while let Some(part) = client.read_body().await? {
        received += part.len() as u64;
        // Only a body without a length has to ask for more.
        if received > room.bytes() {
            room.add(Totals::from_bytes(CHUNK_BYTES.max(received - room.bytes()))).await?;
        }
        if !has_ended {
            reader.push(&part);
        }
        while !has_ended && let Some(piece) = reader.next_piece()? {
            match piece {
                Piece::Part { name, filename } => form.begin(name, filename)?,
                Piece::Content(content) if form.add(&content)? => upload.write(&content).await?,
                Piece::Content(_) => {}
                Piece::End => has_ended = true,
            }
        }
        if form.bytes > BYTES_MAX || received > UPLOAD_BYTES_MAX {
            return Err(TOO_LARGE.into());
        }
    }
    if has_ended { Ok(form) } else { Err(Refusal::BodyMalformed.into()) }
}

const TOO_LARGE: Refusal = Refusal::BodyTooLarge { max: BYTES_MAX as usize };
/// What a form may have besides its file.
const FORM_BYTES_MAX: u64 = 64 << 10;
/// The largest body of an upload.
pub const UPLOAD_BYTES_MAX: u64 = BYTES_MAX + FORM_BYTES_MAX;
