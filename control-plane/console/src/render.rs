//! Fills the templates. Tenants, servers and operators wrote much of their text, so none of it may act as markup.

use axum::extract::Path;
use axum::response::{Html, IntoResponse, Response};
use http::StatusCode;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use minijinja::syntax::SyntaxConfig;
use minijinja::{Environment, HtmlEscape, UndefinedBehavior, Value, escape_formatter};
use operator::moment;
use terminal::text::visible;
use types::error::chain;
use types::{Money, UnixMs};

pub(crate) struct Templates(Environment<'static>);

impl Templates {
    /// `options` are added to each command.
    pub(crate) fn new(options: String) -> Self {
        let mut templates = Environment::new();
        let syntax = SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).build();
        templates.set_syntax(syntax.expect("the usual delimiters are distinct"));
        // A misspelt name is an error, and a field that serde has left out is false.
        templates.set_undefined_behavior(UndefinedBehavior::SemiStrict);
        templates.set_formatter(|out, state, value| match value.as_str() {
            Some(text) if !value.is_safe() => escape_formatter(out, state, &visible(text).into()),
            _ if value.is_none() => escape_formatter(out, state, &UNKNOWN.into()),
            _ => escape_formatter(out, state, value),
        });
        let version = blake3::hash(ASSETS.map(|(.., content)| content).concat().as_bytes());
        templates.add_global("assets_version", version.to_hex()[..12].to_owned());
        templates.add_global("options", options.clone());
        templates.add_filter("commands", move |text: &str| with_commands(text, &options));
        templates.add_filter("url", |text: &str| {
            String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()))
        });
        templates.add_filter("sentence", sentence);
        templates.add_filter("labelled", labelled);
        templates.add_filter("truncate", |text: &str, most: usize| match text.char_indices().nth(most) {
            Some((end, _)) => format!("{}…", &text[..end]),
            None => text.to_owned(),
        });
        templates.add_function("now_ms", || moment::now().0);
        templates.add_filter("number", |number: Option<f64>| number.map_or(UNKNOWN.to_owned(), short));
        templates.add_filter("money", money);
        templates.add_filter("ms", |ms: Option<f64>| ms.map_or(UNKNOWN.to_owned(), duration));
        templates.add_filter("span", |ms: u64| span(ms / 1000));
        templates.add_filter("moment", moment_of);
        templates.add_filter("date", |unix_ms: u64| moment::shown(UnixMs(unix_ms)));
        templates.add_filter("clock", |unix_ms| moment::time_of_day(UnixMs(unix_ms)));
        templates
            .add_filter("ago", |unix_ms: u64| span(moment::now().0.saturating_sub(unix_ms) / 1000) + " ago");
        for (name, source) in TEMPLATES {
            templates.add_template(name, source).expect("a test parses every template");
        }
        Self(templates)
    }

    pub(crate) fn render(&self, name: &str, context: Value) -> Response {
        match self.0.get_template(name).and_then(|template| template.render(context)) {
            Ok(page) => Html(page).into_response(),
            Err(error) => {
                (StatusCode::INTERNAL_SERVER_ERROR, format!("Rhumb has a bug: {}\n", chain(&error)))
                    .into_response()
            }
        }
    }
}

/// Pages ask for these by a hash of their content, so browsers may keep them.
pub(crate) async fn asset(Path(name): Path<String>) -> Response {
    match ASSETS.into_iter().find(|(known, ..)| *known == name) {
        Some((_, kind, content)) => {
            ([(CONTENT_TYPE, kind), (CACHE_CONTROL, "max-age=86400")], content).into_response()
        }
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Marks what stands in backticks as code, and commands as something to copy.
fn with_commands(text: &str, options: &str) -> Value {
    let escaped = |text: &str| HtmlEscape(&visible(text)).to_string();
    let parts = text.split('`').enumerate().map(|(at, part)| match part.split(' ').next() {
        _ if at % 2 == 0 => escaped(part),
        // These concern a host, or no cluster at all.
        Some("rhumb") if part.ends_with("--help") || part.contains("--here") => {
            format!("<code>{}</code>", escaped(part))
        }
        Some("rhumb") => {
            format!(r#"<code class="command">{}{}</code>{COPY}"#, escaped(part), escaped(options))
        }
        Some("kill") => format!(r#"<code class="command">{}</code>{COPY}"#, escaped(part)),
        _ => format!("<code>{}</code>", escaped(part)),
    });
    Value::from_safe_string(parts.collect())
}

/// Gives each cell of some rendered rows its heading, which narrow screens show beside it. Their text is escaped, so each
/// `<` begins a tag.
fn labelled(rows: &str, headings: Vec<String>) -> Value {
    let mut column = 0;
    let mut html = String::new();
    for part in rows.split_inclusive('<') {
        let (tag, rest) = part.split_at(part.find([' ', '>']).unwrap_or(0));
        html += tag;
        match (tag, headings.get(column)) {
            ("tr", _) => column = 0,
            ("td", Some(heading)) => {
                html += &format!(r#" data-label="{}""#, HtmlEscape(heading.trim_start_matches('#')));
                column += 1;
            }
            ("th", _) => column += 1,
            _ => {}
        }
        html += rest;
    }
    Value::from_safe_string(html)
}

/// Messages begin in lower case. One that begins with a name, which has other signs than letters, stays so.
fn sentence(text: &str) -> String {
    let mut text = text.to_owned();
    if text.split(' ').next().is_some_and(|word| word.bytes().all(|byte| byte.is_ascii_lowercase())) {
        text.get_mut(..1).into_iter().for_each(str::make_ascii_uppercase);
    }
    text
}

/// `0.4`, `12`, `1,234`, `56.7k`, `8.9M`.
pub(crate) fn short(number: f64) -> String {
    match number.round() {
        1e9.. => format!("{:.1}B", number / 1e9),
        999_950.0.. => format!("{:.1}M", number / 1e6),
        1e4.. => format!("{:.1}k", number / 1e3),
        whole @ 1e3.. => format!("{},{:03}", whole as u64 / 1000, whole as u64 % 1000),
        whole if whole >= 10.0 || whole == number => format!("{whole}"),
        _ => format!("{number:.1}"),
    }
}

/// `4.2 ms`, `380 ms`, `1.5 s`.
pub(crate) fn duration(ms: f64) -> String {
    if ms < 999.5 { format!("{} ms", short(ms)) } else { format!("{} s", short(ms / 1e3)) }
}

/// With its date, unless that is today's.
fn moment_of(unix_ms: u64) -> String {
    let is_today = unix_ms / 86_400_000 == moment::now().0 / 86_400_000;
    if is_today { moment::time_of_day(UnixMs(unix_ms)) } else { moment::exact(UnixMs(unix_ms)) }
}

/// In cents, unless that would show nothing.
fn money(amount: Option<&str>) -> String {
    match amount
        .and_then(|amount| amount.parse().ok())
        .map(|Money(nanos)| nanos as f64 / Money::UNIT.0 as f64)
    {
        Some(amount) if amount > 0.0 && amount < 0.005 => "< 0.01".to_owned(),
        Some(amount) => format!("{amount:.2}"),
        None => UNKNOWN.to_owned(),
    }
}

fn span(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

const UNKNOWN: &str = "–";
const COPY: &str = r#"<button class="copy" type="button" aria-label="Copy the command"></button>"#;

const ASSETS: [(&str, &str, &str); 3] = [
    ("console.css", "text/css; charset=utf-8", include_str!("../assets/console.css")),
    ("console.js", "text/javascript; charset=utf-8", include_str!("../assets/console.js")),
    ("icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
];

macro_rules! templates {
    ($($name:literal)*) => {
        &[$((concat!($name, ".html"), include_str!(concat!("../templates/", $name, ".html")))),*]
    };
}

/// Only the extension `.html` switches escaping on.
const TEMPLATES: &[(&str, &str)] = templates! {
    "frame" "page" "parts" "map" "overview" "region" "models" "model" "plots" "history" "edges" "rollouts" "tenants"
    "tenant" "tenant_parts" "requests" "drills" "audit" "change" "edit" "try" "login" "missing"
    "guards" "issuers" "tools" "nodes" "batches" "jobs" "costs" "dependency" "dependency_parts"
};

#[cfg(test)]
mod tests {
    use super::*;
    use minijinja::context;

    #[test]
    fn text_acts_neither_as_markup_nor_as_a_terminal_code() {
        let Templates(templates) = Templates::new(" --data '<d>'".to_owned());
        let problem = "<img src=x>\x1b[2J\u{202e} `rhumb tenant create <script>` `<b>`";
        for name in ["login.html", "missing.html"] {
            let page = templates.get_template(name).unwrap().render(context! { problem, now => 0 }).unwrap();
            let (_, body) = page.split_once("<main").unwrap();
            assert!(body.contains(r"&lt;img src=x&gt;\u{1b}[2J\u{202e}"), "{body}");
            assert!(
                ["<img src=x", "<script", "<b>", "<d>", "\x1b"].iter().all(|it| !body.contains(it)),
                "{body}"
            );
        }
    }

    #[test]
    fn numbers_are_short() {
        let numbers = [0.0, 0.44, 3.0, 9.96, 999.6, 1234.0, 56_789.0, 999_960.0, 2e9];
        assert_eq!(numbers.map(short), ["0", "0.4", "3", "10", "1,000", "1,234", "56.8k", "1.0M", "2.0B"]);
    }
}
