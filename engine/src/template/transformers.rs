//! What Hugging Face's transformers adds to Jinja. Authors of chat templates rely on it.

use chrono::DateTime;
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, ValueKind};
use minijinja::{Environment, Error, ErrorKind, Value};
use std::fmt::Write;

pub(super) fn environment() -> Environment<'static> {
    let mut environment = Environment::new();
    let syntax = SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).build();
    environment.set_syntax(syntax.expect("the usual delimiters are distinct"));
    environment.set_unknown_method_callback(minijinja_contrib::pycompat::unknown_method_callback);
    environment.add_function("raise_exception", |message: String| Err::<String, _>(invalid(message)));
    environment.add_filter("tojson", tojson);
    environment
}

/// The template with Jinja's line ends, and without `{% generation %}`. That tag marks the assistant's text for
/// training; otherwise it is only a scope, like `{% with %}`.
pub(super) fn source(template: &str) -> String {
    let renamed = |piece: &str| {
        let tag = piece.split_once("%}").map(|(tag, _)| tag.trim_matches(['-', '+']).trim());
        match tag {
            Some("generation" | "endgeneration") => piece.replacen("generation", "with", 1),
            _ => piece.to_owned(),
        }
    };
    template.replace("\r\n", "\n").split("{%").map(renamed).collect::<Vec<_>>().join("{%")
}

/// The function `strftime_now`. It shows UTC, so that all regions agree.
pub(super) fn strftime_at(unix_seconds: u64) -> Value {
    let time = unix_seconds.try_into().ok().and_then(|seconds| DateTime::from_timestamp(seconds, 0));
    Value::from_function(move |format: String| {
        let mut text = String::new();
        let written = write!(text, "{}", time.unwrap_or_default().format(&format));
        written
            .map(|()| text)
            .map_err(|_| invalid(format!("strftime_now does not know the format {format:?}")))
    })
}

/// Python's `json.dumps`. Jinja's own filter escapes HTML.
fn tojson(value: &Value, options: Kwargs) -> Result<String, Error> {
    let indent = options.get::<Option<u8>>("indent")?.map(usize::from);
    let (comma, colon) = match options.get::<Option<Vec<String>>>("separators")?.as_deref() {
        Some([comma, colon]) => (comma.clone(), colon.clone()),
        _ => (if indent.is_some() { "," } else { ", " }.to_owned(), ": ".to_owned()),
    };
    let is_set = |name| options.get::<Option<bool>>(name).map(Option::unwrap_or_default);
    let json = Json { indent, comma, colon, sorts_keys: is_set("sort_keys")? }.text(value, 0)?;
    let escaped = |unit: u16| match u8::try_from(unit) {
        Ok(byte @ ..0x7f) => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    Ok(if is_set("ensure_ascii")? { json.encode_utf16().map(escaped).collect() } else { json })
}

struct Json {
    indent: Option<usize>,
    comma: String,
    colon: String,
    sorts_keys: bool,
}

impl Json {
    fn text(&self, value: &Value, depth: usize) -> Result<String, Error> {
        let (open, close) = match value.kind() {
            _ if depth > DEPTH_MAX => {
                return Err(invalid("tojson: the value is nested too deeply".to_owned()));
            }
            ValueKind::Map => ('{', '}'),
            ValueKind::Seq | ValueKind::Iterable => ('[', ']'),
            _ => return serde_json::to_string(value).map_err(|error| invalid(format!("tojson: {error}"))),
        };
        let mut items: Vec<_> = value.try_iter()?.collect();
        if self.sorts_keys && open == '{' {
            items.sort();
        }
        let line =
            |depth| self.indent.map_or(String::new(), |width| format!("\n{}", " ".repeat(width * depth)));
        let mut text = String::from(open);
        for (at, item) in items.iter().enumerate() {
            text.extend([if at > 0 { &self.comma } else { "" }, &line(depth + 1)]);
            if open == '{' {
                text.extend([&*self.text(&item.to_string().into(), depth)?, &self.colon]);
                text += &self.text(&value.get_item(item)?, depth + 1)?;
            } else {
                text += &self.text(item, depth + 1)?;
            }
        }
        text.extend(items.first().map(|_| line(depth)));
        text.push(close);
        Ok(text)
    }
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, message)
}

/// A namespace can contain itself.
const DEPTH_MAX: usize = 64;
