//! Records that operators add to a zone.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, Ipv6Addr};

/// A record that is the same for all clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DnsRecord {
    /// Relative to the domain; `@` is the domain itself.
    pub name: String,
    #[serde(rename = "type")]
    pub kind: RecordKind,
    /// As in a zone file, such as `0 issue "letsencrypt.org"`. That of a TXT record is the text itself, without quotes.
    pub value: String,
    #[serde(default = "ttl_seconds")]
    pub ttl_seconds: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum RecordKind {
    A,
    Aaaa,
    Txt,
    Caa,
    Https,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordValue {
    A(Ipv4Addr),
    Aaaa(Ipv6Addr),
    Txt(String),
    Caa { flags: u8, tag: String, value: String },
    Https { priority: u16, target: String, alpn: Vec<String>, port: Option<u16> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be A, AAAA, TXT, CAA or HTTPS")]
pub struct BadRecordKind;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be like {0}")]
pub struct BadRecordValue(&'static str);

crate::text_enum! { RecordKind {
    A: "A",
    Aaaa: "AAAA",
    Txt: "TXT",
    Caa: "CAA",
    Https: "HTTPS",
} or BadRecordKind }

impl DnsRecord {
    pub fn parse_value(&self) -> Result<RecordValue, BadRecordValue> {
        let text = self.value.trim();
        let (value, example) = match self.kind {
            RecordKind::A => (text.parse().ok().map(RecordValue::A), "192.0.2.7"),
            RecordKind::Aaaa => (text.parse().ok().map(RecordValue::Aaaa), "2001:db8::7"),
            RecordKind::Txt => return Ok(RecordValue::Txt(self.value.clone())),
            RecordKind::Caa => (caa(text), r#"0 issue "letsencrypt.org""#),
            RecordKind::Https => (https(text), "1 . alpn=h2 port=8443, with no other parameters"),
        };
        value.ok_or(BadRecordValue(example))
    }
}

fn caa(text: &str) -> Option<RecordValue> {
    let (flags, rest) = text.split_once(char::is_whitespace)?;
    let (tag, value) = rest.trim_start().split_once(char::is_whitespace)?;
    let (tag, value) = (tag.to_ascii_lowercase(), unquoted(value.trim_start())?.to_owned());
    let is_tag = tag.len() <= 15 && tag.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_tag.then_some(RecordValue::Caa { flags: flags.parse().ok()?, tag, value })
}

fn https(text: &str) -> Option<RecordValue> {
    let mut words = text.split_whitespace();
    let priority = words.next()?.parse().ok()?;
    let target = match words.next()? {
        "." => ".".to_owned(),
        name => name.parse::<crate::DomainName>().ok()?.into(),
    };
    let (mut alpn, mut port) = (Vec::new(), None);
    for word in words {
        let (key, value) = word.split_once('=')?;
        match (key, unquoted(value)?) {
            ("alpn", ids) if alpn.is_empty() => alpn.extend(ids.split(',').map(str::to_owned)),
            ("port", number) if port.is_none() => port = Some(number.parse().ok()?),
            _ => return None,
        }
    }
    // Priority 0 makes it an alias, which has no parameters.
    let is_valid = alpn.iter().all(|id| (1..=255).contains(&id.len()))
        && (priority > 0 || alpn.is_empty() && port.is_none());
    is_valid.then_some(RecordValue::Https { priority, target, alpn, port })
}

/// `None` for escapes, which no known value needs.
fn unquoted(text: &str) -> Option<&str> {
    let inner = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text);
    Some(inner).filter(|inner| inner.is_ascii() && !inner.contains(['"', '\\']))
}

const fn ttl_seconds() -> u32 {
    300
}

#[cfg(test)]
mod tests {
    use super::RecordKind::*;
    use super::*;

    fn parse(kind: RecordKind, value: &str) -> Option<RecordValue> {
        DnsRecord { name: "@".to_owned(), kind, value: value.to_owned(), ttl_seconds: 1 }.parse_value().ok()
    }

    #[test]
    fn values_are_read_as_zone_files_have_them() {
        let caa =
            |value: &str| RecordValue::Caa { flags: 128, tag: "issue".to_owned(), value: value.to_owned() };
        assert_eq!(parse(Caa, r#"128  ISSUE	"ca.example; id=7""#), Some(caa("ca.example; id=7")));
        assert_eq!(parse(Caa, "128 issue ;"), Some(caa(";")));
        let (target, alpn) = ("svc.example.com".to_owned(), vec!["h2".to_owned(), "http/1.1".to_owned()]);
        assert_eq!(
            parse(Https, r#"2 Svc.example.com. port=8443 alpn="h2,http/1.1""#),
            Some(RecordValue::Https { priority: 2, target, alpn, port: Some(8443) })
        );
        for (kind, bad) in [
            (A, "::1"),
            (Aaaa, "10.0.0.1"),
            (Caa, "256 issue x"),
            (Caa, r#"0 issue "x"#),
            (Https, "0 . alpn=h2"),
            (Https, "1 . alpn="),
            (Https, "1 . ech=AEn"),
        ] {
            assert_eq!(parse(kind, bad), None, "{bad}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_value_causes_a_panic(value in r#"[0-9]{0,3} ?(\.|issue|\PC{0,4}) ?(alpn=|port=|"|\PC){0,6}"#) {
            RecordKind::ALL.iter().for_each(|kind| drop(parse(*kind, &value)));
        }
    }
}
