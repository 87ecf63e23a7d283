//! Finds the fields of a multipart form without copying them.
//!
//! Forms that lenient parsers read in different ways are rejected, because the server behind the edge must find the
//! same value.

pub mod stream;

use crate::error::BadRequest;
use memchr::memmem;

/// True if the content type is that of a multipart form.
pub fn is_form(content_type: &str) -> bool {
    let kind = content_type.split(';').next().unwrap_or_default();
    kind.trim().eq_ignore_ascii_case("multipart/form-data")
}

/// The value of a field. `None` if the form does not have it.
pub fn field<'a>(content_type: &str, body: &'a [u8], name: &str) -> Result<Option<&'a str>, BadRequest> {
    Form::parse(content_type, body)?.text(name)
}

/// The names and the contents of its parts.
pub struct Form<'a>(pub Vec<(&'a str, &'a [u8])>);

impl<'a> Form<'a> {
    pub fn bytes(&self, name: &str) -> Result<Option<&'a [u8]>, BadRequest> {
        let mut values = self.0.iter().filter(|(known, _)| *known == name).map(|(_, value)| *value);
        match (values.next(), values.next()) {
            (first, None) => Ok(first),
            _ => Err(broken("a field appears twice")),
        }
    }

    pub fn text(&self, name: &str) -> Result<Option<&'a str>, BadRequest> {
        let text = |value: &'a [u8]| {
            if value.len() > VALUE_BYTES_MAX {
                Err(broken("a field is too long"))
            } else {
                std::str::from_utf8(value).map_err(|_| broken("a field is not valid UTF-8"))
            }
        };
        self.bytes(name)?.map(text).transpose()
    }

    pub fn parse(content_type: &str, body: &'a [u8]) -> Result<Self, BadRequest> {
        let delimiter = format!(
            "\r\n--{}",
            boundary(content_type).ok_or_else(|| broken("its content-type has no valid boundary"))?
        );
        let delimiter = delimiter.as_bytes();
        // The first delimiter has no line break before it.
        let mut rest = body
            .strip_prefix(&delimiter[2..])
            .ok_or_else(|| broken("it does not begin with its boundary"))?;
        let mut found = Vec::new();
        let end = memmem::Finder::new(delimiter);
        loop {
            if rest.starts_with(b"--") {
                return Ok(Self(found));
            }
            if found.len() == PARTS_MAX {
                return Err(broken("it has too many parts"));
            }
            let part =
                rest.strip_prefix(b"\r\n").ok_or_else(|| broken("the line of a boundary does not end"))?;
            let content_end = end.find(part).ok_or_else(|| broken("a part does not end"))?;
            rest = &part[content_end + delimiter.len()..];
            let part = &part[..content_end];
            let head = &part[..part.len().min(PART_HEAD_BYTES_MAX)];
            let head_end = memmem::find(head, b"\r\n\r\n").ok_or_else(|| broken("a part has no headers"))?;
            found.push((parameter(&head[..head_end], "name")?.unwrap_or_default(), &part[head_end + 4..]));
        }
    }
}

/// The form with another value for a field. `None` if it does not have the field, or is invalid.
pub fn with_field(content_type: &str, body: &[u8], name: &str, value: &str) -> Option<Vec<u8>> {
    let old = field(content_type, body, name).ok()??;
    // The value is borrowed from `body`, so the difference is its offset.
    let start = old.as_ptr() as usize - body.as_ptr() as usize;
    Some([&body[..start], value.as_bytes(), &body[start + old.len()..]].concat())
}

fn boundary(content_type: &str) -> Option<&str> {
    let mut found = None;
    for parameter in content_type.split(';').skip(1) {
        let (name, value) = parameter.split_once('=')?;
        let name = name.trim().to_ascii_lowercase();
        // `boundary*` is an alternative spelling, which only some parsers support.
        let is_encoded = name.starts_with("boundary*");
        if is_encoded || (name == "boundary" && found.replace(unquoted(value.trim())).is_some()) {
            return None;
        }
    }
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"'()+_,-./:=?".contains(&byte);
    found.filter(|text| (1..=BOUNDARY_BYTES_MAX).contains(&text.len()) && text.bytes().all(allowed))
}

fn unquoted(value: &str) -> &str {
    value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value)
}

/// The name of the field or of its file, from the headers of a part.
fn parameter<'a>(head: &'a [u8], wanted: &str) -> Result<Option<&'a str>, BadRequest> {
    let head = std::str::from_utf8(head).map_err(|_| broken("the headers of a part are not valid UTF-8"))?;
    let mut dispositions = head.split("\r\n").filter_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.trim().eq_ignore_ascii_case("content-disposition").then_some(value)
    });
    let (Some(disposition), None) = (dispositions.next(), dispositions.next()) else {
        return Err(broken("each part must have exactly one content-disposition"));
    };
    let mut name = None;
    let mut rest = disposition;
    while let Some((_, parameters)) = rest.split_once(';') {
        let Some((key, value)) = parameters.split_once('=') else { break };
        let (value, after) = match value.strip_prefix('"') {
            Some(quoted) => {
                quoted.split_at(end_of_quoted(quoted).ok_or_else(|| broken("a name does not end"))?)
            }
            None => value.split_at(value.find(';').unwrap_or(value.len())),
        };
        rest = after;
        match key.trim().to_ascii_lowercase().as_str() {
            key if key == wanted && name.replace(value).is_some() => {
                return Err(broken("a part has two names"));
            }
            // An alternative spelling, which only some parsers support.
            key if key.starts_with("name*") => return Err(broken("encoded field names are not supported")),
            _ => {}
        }
    }
    Ok(name)
}

fn end_of_quoted(text: &str) -> Option<usize> {
    let mut escaped = false;
    text.bytes().position(|byte| {
        let ends = byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    })
}

fn broken(reason: &'static str) -> BadRequest {
    BadRequest::NotForm { reason }
}

/// The limit of RFC 2046.
const BOUNDARY_BYTES_MAX: usize = 70;
/// Enough for the names of field and file, and a content type.
const PART_HEAD_BYTES_MAX: usize = 8 << 10;
/// Far longer than any model name.
const VALUE_BYTES_MAX: usize = 1024;
/// Far more fields and images than real forms have.
const PARTS_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    const TYPE: &str = "multipart/form-data; boundary=xYz";

    fn form(parts: &[(&str, &str)]) -> String {
        let parts = parts.iter().map(|(head, value)| format!("--xYz\r\n{head}\r\n\r\n{value}\r\n"));
        format!("{}--xYz--\r\n", parts.collect::<String>())
    }

    fn model(form: &str) -> Result<Option<&str>, BadRequest> {
        field(TYPE, form.as_bytes(), "model")
    }

    const FILE: (&str, &str) = (
        "Content-Disposition: form-data; name=\"file\"; filename=\"a \\\"; name=\\\"model.wav\"\r\nContent-Type: audio/wav",
        "\r\n--xY\r\n\r\nname=\"model\"\r\n\0\r\n",
    );
    const MODEL: (&str, &str) = ("content-disposition: form-data; name=\"model\"", "whisper");

    #[test]
    fn a_field_is_found_before_and_after_a_file() {
        assert_eq!(model(&form(&[FILE, MODEL])).unwrap(), Some("whisper"));
        assert_eq!(model(&form(&[MODEL, FILE])).unwrap(), Some("whisper"));
        assert_eq!(model(&form(&[FILE])).unwrap(), None);
        assert_eq!(model(&form(&[("Content-Disposition: form-data; name=model", "m")])).unwrap(), Some("m"));
        let whole = form(&[MODEL]);
        let quoted = field("Multipart/Form-Data; charset=x; boundary=\"xYz\"", whole.as_bytes(), "model");
        assert_eq!(quoted.unwrap(), Some("whisper"));
    }

    #[test]
    fn ambiguous_forms_are_rejected() {
        let long = "x".repeat(VALUE_BYTES_MAX + 1);
        for parts in [
            &[MODEL, MODEL][..],
            &[("Content-Disposition: form-data; name=\"model\"; name=\"x\"", "m")],
            &[("Content-Disposition: form-data; name*=utf-8''model", "m")],
            &[MODEL, ("Content-Disposition: form-data; name*0=\"model\"", "m")],
            &[(
                "Content-Disposition: form-data; name=\"a\"\r\nContent-Disposition: form-data; name=\"model\"",
                "m",
            )],
            &[("Content-Type: text/plain", "m")],
            &[("Content-Disposition: form-data; name=\"model", "m")],
            &[(MODEL.0, &long)],
            &[MODEL; PARTS_MAX + 1],
        ] {
            assert!(model(&form(parts)).is_err(), "{:?}", parts[0]);
        }
        let whole = form(&[MODEL]);
        for cut in 0..whole.len() - 4 {
            assert!(model(&whole[..cut]).is_err(), "cut at {cut}");
        }
        assert!(model(&format!("preamble\r\n{whole}")).is_err());
        for kind in [
            "multipart/form-data",
            "multipart/form-data; boundary=",
            "multipart/form-data; boundary=x\u{1}",
            "multipart/form-data; boundary=b; boundary*=utf-8''c",
        ] {
            assert!(field(kind, whole.as_bytes(), "model").is_err(), "{kind}");
        }
    }
}
