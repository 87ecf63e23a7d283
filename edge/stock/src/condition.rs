//! Tells from an error what is wrong with a server.

use types::Condition;

/// What an error says about the server; `None` if it is only busy, or the request is at fault. The body is never
/// shown, because it may quote a prompt or a key.
pub fn from_error(status: u16, body: &[u8]) -> Option<Condition> {
    let text = words(body);
    let says = |phrases: &[&str]| phrases.iter().any(|phrase| text.contains(phrase));
    Some(match status {
        401 | 403 | 407 => Condition::WrongKey,
        402 => Condition::Unpaid,
        429 if says(&["insufficient_quota"]) => Condition::Unpaid,
        404 if says(&["model"]) => Condition::WrongModel,
        300..400 | 404 | 405 => Condition::WrongUrl,
        ..500 => return None,
        _ if says(&NO_MEMORY) => Condition::OutOfMemory,
        503 if says(&["loading", "starting", "warming"]) => Condition::Loading,
        503 if says(&["draining", "shutting down"]) => Condition::Draining,
        503 => return None,
        _ => Condition::Failing,
    })
}

/// Whether an error says that the engine has died. vLLM tells its clients so, some seconds before it exits.
pub fn tells_of_death(body: &[u8]) -> bool {
    let text = words(body);
    ["enginecore encountered", "enginedeaderror", "engine is dead"].iter().any(|words| text.contains(words))
}

/// Whether an error comes from a lack of memory or from the operating system, as Python and Rust name those.
pub fn is_fault_of_host(body: &[u8]) -> bool {
    let text = words(body);
    NO_MEMORY.iter().chain(&["[errno ", "(os error "]).any(|words| text.contains(words))
}

/// Whether a key is valid, and only may not make this call. OpenAI's keys can be restricted to chats.
pub fn lacks_permission(body: &[u8]) -> bool {
    openai::ErrorObject::from_engine(body).message.contains("Missing scopes")
}

fn words(body: &[u8]) -> String {
    String::from_utf8_lossy(&body[..body.len().min(READ_BYTES_MAX)]).to_lowercase()
}

const NO_MEMORY: [&str; 3] = ["out of memory", "outofmemory", "failed to allocate"];
/// Errors name their cause first.
const READ_BYTES_MAX: usize = 2048;
