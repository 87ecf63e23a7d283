//! Rules for tools.

use super::after::After;
use crate::check::{Faults, duplicates};
use types::intent::{Reason, ResourceId, Serves, Tool};
use url::Url;

pub(super) fn check(faults: &mut Faults, subject: &str, tool: &Tool, after: &After<'_>) {
    if tool.calls.len() > Tool::CALLS_MAX {
        return faults.add(subject, "calls", Reason::TooMany { most: Tool::CALLS_MAX as u64 });
    }
    duplicates(faults, subject, "calls", tool.calls.iter());
    duplicates(faults, subject, "regions", tool.regions.iter().flatten());
    let mut add = |field, text: &str| faults.add(subject, field, Reason::Malformed { text: text.to_owned() });
    if !is_usable(&tool.url) {
        add("url", "must be a URL with http or https, and without a password; `secret` gives it a token");
    }
    if tool.calls.is_empty() {
        add("calls", "must name the functions that models may call");
    } else if !tool.calls.iter().all(|call| is_function_name(call)) {
        add("calls", "must be names of 1 to 128 letters, digits and _-./:");
    } else if let Some(serves) = tool.serves
        && tool.calls.len() > 1
    {
        let argument = serves.argument();
        add(
            "calls",
            &format!(
                "must be one function, which gets the argument `{argument}`, since the tool serves {serves}"
            ),
        );
    }
    if tool.serves == Some(Serves::Convert) && !tool.repeatable {
        add("repeatable", "must be true for a converter, since a file may be indexed again after a crash");
    }
    if tool.regions.as_ref().is_some_and(Vec::is_empty) {
        add("regions", "is empty; leave it out if the tool may process data anywhere");
    }
    if tool.price > Some(Tool::PRICE_MAX) {
        add("price", &format!("must be at most {}", Tool::PRICE_MAX));
    }
    let model = tool.name.as_model();
    if after.get(&ResourceId::Model(model.clone())).is_some() {
        add("name", &format!("its calls are billed as {model}, which is the name of a model"));
    }
}

fn is_usable(text: &str) -> bool {
    let is_plain = text.len() <= URL_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic());
    let is_http = text.starts_with("http://") || text.starts_with("https://");
    let lacks_user = |url: Url| url.username().is_empty() && url.password().is_none();
    is_plain && is_http && Url::parse(text).is_ok_and(lacks_user)
}

fn is_function_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-./:".contains(&byte))
}

const URL_BYTES_MAX: usize = 2_048;
/// MCP's own limit.
const NAME_BYTES_MAX: usize = 128;
