//! Finds the titles and URLs of pages in the text of a search. MCP has no form for them, and clients show them.

use openai::hosted::Hit;
use serde_json::{Map, Value};

/// Writes the pages of a JSON result as lines, which stay readable when they are cut. `None` if it has none.
pub(crate) fn json_as_lines(text: &str) -> Option<String> {
    let mut lines = Vec::new();
    // Some servers send each page as a text of its own.
    for json in serde_json::Deserializer::from_str(text).into_iter::<Value>() {
        write("result", &json.ok()?, &mut lines);
    }
    let has_page = lines.iter().any(|line| line.starts_with('\n'));
    has_page.then(|| lines.join("\n").trim_start().to_owned())
}

/// Takes pages from lines such as `Title: …` and `URL: …`, from Markdown links, and from lines that are only a URL.
/// Other URLs are those that a page mentions.
pub fn in_lines(text: &str) -> Vec<Hit> {
    let mut hits = Vec::<Hit>::new();
    let mut title = None;
    for line in text.lines().map(|line| line.trim_start_matches(is_list_marker).trim()) {
        let hit = match line
            .split_once(": ")
            .map(|(label, rest)| (label.trim_matches('*').to_lowercase(), rest))
        {
            Some((label, rest)) if label == "title" => {
                title = Some(rest.trim());
                continue;
            }
            Some((label, rest)) if URL_FIELDS.contains(&label.as_str()) => Some((title.take(), rest.trim())),
            _ if is_url(line) => Some((title.take(), line)),
            _ => markdown_link(line),
        };
        if let Some((title, url)) =
            hit.filter(|(_, url)| is_url(url) && hits.iter().all(|hit| hit.url != *url))
        {
            hits.push(Hit { title: title.unwrap_or(url).to_owned(), url: url.to_owned() });
        }
        if hits.len() == HITS_MAX {
            break;
        }
    }
    hits
}

/// Writes each text with the name of its field. `serde_json` bounds the depth.
fn write(name: &str, json: &Value, lines: &mut Vec<String>) {
    match json {
        Value::String(text) => lines.push(format!("Text of {}: {}", one_line(name), one_line(text))),
        Value::Array(list) => list.iter().for_each(|inner| write(name, inner, lines)),
        Value::Object(fields) => {
            let head = page_head(fields);
            let is_in_head =
                |name: &str| head.is_some() && (URL_FIELDS.contains(&name) || TITLE_FIELDS.contains(&name));
            lines.extend(head.clone());
            for (name, inner) in fields.iter().filter(|(name, _)| !is_in_head(name)) {
                write(&name[..name.floor_char_boundary(NAME_BYTES_MAX)], inner, lines);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn page_head(fields: &Map<String, Value>) -> Option<String> {
    let field = |names: &[&str]| names.iter().find_map(|name| fields.get(*name)?.as_str());
    let url = field(URL_FIELDS).filter(|url| is_url(url))?;
    Some(format!("\nTitle: {}\nURL: {url}", one_line(field(TITLE_FIELDS)?)))
}

/// So that the text of a page cannot pose as another page.
fn one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

fn markdown_link(line: &str) -> Option<(Option<&str>, &str)> {
    let (title, rest) = line.strip_prefix('[')?.split_once("](")?;
    let word = rest.split_whitespace().next()?;
    Some((Some(title), &word[..word.rfind(')')?]))
}

fn is_list_marker(letter: char) -> bool {
    letter.is_ascii_digit() || letter.is_whitespace() || "-*#.".contains(letter)
}

/// Clients make links of these, so no other scheme passes.
fn is_url(text: &str) -> bool {
    (text.starts_with("https://") || text.starts_with("http://")) && !text.contains(char::is_whitespace)
}

const URL_FIELDS: &[&str] = &["url", "link", "href"];
const TITLE_FIELDS: &[&str] = &["title", "name"];
/// Each text in a list repeats the name of its field.
const NAME_BYTES_MAX: usize = 24;
const HITS_MAX: usize = 50;
