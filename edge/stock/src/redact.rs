//! Takes a server's API key out of its errors. Proxies and debug pages quote the headers that they got, and tenants
//! read what they say.

/// Overwrites each `key` in `body` with as many stars, so that its length and its JSON stay valid. Returns whether there
/// was one.
pub fn redact(body: &mut [u8], key: &str) -> bool {
    let mut is_found = false;
    for at in (0..body.len()).filter(|_| key.len() >= KEY_BYTES_MIN) {
        let rest = key.bytes().try_fold(&body[at..], after).map(<[u8]>::len);
        if let Some(end) = rest.map(|rest| body.len() - rest) {
            body[at..end].fill(b'*');
            is_found = true;
        }
    }
    is_found
}

/// What follows `byte`, however JSON or a URL spells it.
fn after(text: &[u8], byte: u8) -> Option<&[u8]> {
    let is_it = |high: u8, low: u8| {
        let digit = |digit: u8| char::from(digit).to_digit(16);
        (digit(high), digit(low)) == (Some(u32::from(byte >> 4)), Some(u32::from(byte & 15)))
    };
    match text {
        [b'\\', b'u', b'0', b'0', high, low, rest @ ..] | [b'%', high, low, rest @ ..]
            if is_it(*high, *low) =>
        {
            Some(rest)
        }
        [b'\\', escaped @ (b'/' | b'"' | b'\\'), rest @ ..] if *escaped == byte => Some(rest),
        [plain, rest @ ..] if *plain == byte => Some(rest),
        _ => None,
    }
}

/// A shorter one, such as `EMPTY` or `token`, is no secret, and may be a word of the message.
const KEY_BYTES_MIN: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_in_every_spelling() {
        for spelled in [r"sk-a/b+c=", r"sk-a\/b\u002Bc\u003d", "sk-a%2Fb%2bc%3D"] {
            let mut body = format!(r#"{{"a":"Bearer {spelled}","b":"{spelled}"}}"#).into_bytes();
            assert!(redact(&mut body, "sk-a/b+c="));
            let stars = "*".repeat(spelled.len());
            assert_eq!(body, format!(r#"{{"a":"Bearer {stars}","b":"{stars}"}}"#).as_bytes());
        }
        assert!(!redact(&mut b"invalid token".to_vec(), "token"));
        assert!(!redact(&mut b"sk-a/b+c".to_vec(), "sk-a/b+c="));
    }
}
