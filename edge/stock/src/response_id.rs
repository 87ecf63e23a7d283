//! Finds the `id` that a server has given its response, so that a customer can report a request by it.

use memchr::memmem;
use types::admin::request::ID_BYTES_MAX;

/// `start` is a whole response, or the first events of a stream. Nothing is parsed, since each request pays for this.
pub fn find(start: &[u8]) -> Option<Box<str>> {
    // Azure's first event has an empty one.
    in_event(start)
        .or_else(|| in_event(&start[memmem::find(&start[..start.len().min(SEARCHED_BYTES)], b"\n\n")? + 2..]))
}

fn in_event(start: &[u8]) -> Option<Box<str>> {
    let json = start.strip_prefix(b"data: ").unwrap_or(start);
    let after_name = match json.strip_prefix(b"{\"id\"") {
        Some(rest) => rest,
        None => before_choices(json).or_else(|| after_choices(json))?,
    };
    let value = after_name.trim_ascii_start().strip_prefix(b":")?.trim_ascii_start().strip_prefix(b"\"")?;
    let length = memchr::memchr(b'"', &value[..value.len().min(ID_BYTES_MAX + 1)])?;
    str::from_utf8(&value[..length]).ok().filter(|id| !id.is_empty()).map(Box::from)
}

/// The calls of tools have ids too, but only within a list.
fn before_choices(json: &[u8]) -> Option<&[u8]> {
    let head = &json[..json.len().min(SEARCHED_BYTES)];
    let head = &head[..memchr::memchr(b'[', head).unwrap_or(head.len())];
    Some(&json[memmem::find(head, NAME)? + NAME.len()..])
}

/// Where llama.cpp and servers that sort their fields have it.
fn after_choices(json: &[u8]) -> Option<&[u8]> {
    let tail = &json[json.len().saturating_sub(SEARCHED_BYTES)..];
    Some(&tail[memmem::rfind(tail, NAME)? + NAME.len()..])
}

/// No string can contain this, since its quotes are escaped.
const NAME: &[u8] = b"\"id\"";
const SEARCHED_BYTES: usize = 2 << 10;

#[cfg(test)]
mod tests {
    #[test]
    fn the_id_is_found_in_any_place_and_is_not_that_of_a_call() {
        let choices = r#""choices":[{"message":{"content":"\"id\":\"no\"","tool_calls":[{"id":"call"}]}}]"#;
        for response in [
            format!(r#"{{"id":"gen-1",{choices}}}"#),
            format!(r#"{{ "object": "chat.completion", "id" : "gen-1", {choices}}}"#),
            format!("data: {{{choices},\"id\":\"gen-1\"}}\n\ndata: [DONE]\n\n"),
            "data: {\"id\":\"\",\"choices\":[]}\n\ndata: {\"id\":\"gen-1\"}\n\n".to_owned(),
        ] {
            assert_eq!(super::find(response.as_bytes()).as_deref(), Some("gen-1"), "{response}");
            (0..response.len()).for_each(|end| drop(super::find(&response.as_bytes()[..end])));
        }
        for response in [r#"{"id":7}"#, r#"{"id":""}"#, &format!(r#"{{"id":"{}"}}"#, "a".repeat(129))] {
            assert_eq!(super::find(response.as_bytes()), None, "{response}");
        }
    }
}
