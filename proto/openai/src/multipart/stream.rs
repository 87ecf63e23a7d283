//! Reads a form while it arrives, in little memory.

use super::{PART_HEAD_BYTES_MAX, PARTS_MAX, boundary, broken, parameter};
use crate::error::BadRequest;
use memchr::memmem;

pub struct Reader {
    delimiter: Vec<u8>,
    unread: Vec<u8>,
    place: Place,
    parts: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Piece {
    Part {
        name: String,
        filename: Option<String>,
    },
    /// Some content of the latest part.
    Content(Vec<u8>),
    End,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Content,
    AfterDelimiter,
}

impl Reader {
    pub fn new(content_type: &str) -> Result<Self, BadRequest> {
        let boundary = boundary(content_type).filter(|_| super::is_form(content_type));
        let boundary = boundary
            .ok_or_else(|| broken("its content-type is not multipart/form-data with a valid boundary"))?;
        // The first delimiter has no line break before it.
        Ok(Self {
            delimiter: format!("\r\n--{boundary}").into(),
            unread: b"\r\n".to_vec(),
            place: Place::Content,
            parts: 0,
        })
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.unread.extend_from_slice(bytes);
    }

    /// `None` if it needs more bytes.
    pub fn next_piece(&mut self) -> Result<Option<Piece>, BadRequest> {
        if self.place == Place::Content {
            let found = memmem::find(&self.unread, &self.delimiter);
            match (found.unwrap_or(self.unread.len().saturating_sub(self.delimiter.len())), found) {
                (0, None) => return Ok(None),
                (0, Some(_)) => self.unread.drain(..self.delimiter.len()),
                _ if self.parts == 0 => return Err(broken("it does not begin with its boundary")),
                (end, _) => {
                    let rest = self.unread.split_off(end);
                    return Ok(Some(Piece::Content(std::mem::replace(&mut self.unread, rest))));
                }
            };
            self.place = Place::AfterDelimiter;
        }
        let head = match &self.unread[..] {
            [] | [_] => return Ok(None),
            [b'-', b'-', ..] => return Ok(Some(Piece::End)),
            [b'\r', b'\n', head @ ..] if self.parts < PARTS_MAX => {
                &head[..head.len().min(PART_HEAD_BYTES_MAX)]
            }
            _ => return Err(broken("the line of a boundary does not end, or it has too many parts")),
        };
        let Some(end) = memmem::find(head, b"\r\n\r\n") else {
            return if head.len() < PART_HEAD_BYTES_MAX {
                Ok(None)
            } else {
                Err(broken("a part has no headers"))
            };
        };
        if memmem::find(&self.unread[..end + 2], &self.delimiter).is_some() {
            return Err(broken("a part has no headers"));
        }
        let text = |name| Ok(parameter(&head[..end], name)?.map(str::to_owned));
        let part = Piece::Part { name: text("name")?.unwrap_or_default(), filename: text("filename")? };
        self.unread.drain(..end + 6);
        (self.place, self.parts) = (Place::Content, self.parts + 1);
        Ok(Some(part))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::multipart::Form;
    use proptest::prelude::*;

    const TYPE: &str = "multipart/form-data; boundary=b";

    proptest! {
        #[test]
        fn it_finds_what_the_whole_form_has(contents in prop::collection::vec("(\r|\n|-|b|\r\n--|x){0,8}", 0..3), at_once in 1..30usize) {
            // Senders choose a boundary that no content has.
            prop_assume!(!contents.iter().any(|content| format!("\r\n{content}").contains("\r\n--b")));
            let part = |content: &String| format!("--b\r\nContent-Disposition: form-data; name=\"f\"; filename=\"a;b\"\r\n\r\n{content}\r\n");
            let body = String::from_iter(contents.iter().map(part)) + "--b--";
            let read = || {
                let (mut reader, mut found) = (Reader::new(TYPE).ok()?, Vec::<Vec<u8>>::new());
                for bytes in body.as_bytes().chunks(at_once) {
                    reader.push(bytes);
                    while let Some(piece) = reader.next_piece().ok()? {
                        match piece {
                            Piece::Part { filename, .. } => found.push((filename? == "a;b").then(Vec::new)?),
                            Piece::Content(content) => found.last_mut()?.extend(content),
                            Piece::End => return Some(found),
                        }
                    }
                }
                None
            };
            let whole = Form::parse(TYPE, body.as_bytes()).map(|form| form.0.iter().map(|(_, content)| content.to_vec()).collect());
            prop_assert_eq!(read(), whole.ok());
        }
    }
}
