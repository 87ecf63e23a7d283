//! Checks servers that an agent hosts.

use super::Faults;
use types::intent::{Hosted, Launch, Reason, Supervision};

pub(super) fn fields(faults: &mut Faults, subject: &str, hosted: &Hosted) {
    match &hosted.supervision {
        Supervision::Launch(launch) => launch_fields(faults, subject, "", launch),
        // Any other address would make the agent a way into its network.
        Supervision::Attach(address) if !address.ip().is_loopback() || address.port() == 0 => {
            let text =
                "must be a loopback address with a port; for a server on another host, use kind openai";
            faults.add(subject, "address", Reason::Malformed { text: text.to_owned() });
        }
        Supervision::Attach(_) => {}
    }
}

/// `prefix` comes before the name of each field.
pub(crate) fn launch_fields(faults: &mut Faults, subject: &str, prefix: &str, launch: &Launch) {
    let at = |field: &str| format!("{prefix}{field}");
    faults.range(subject, &at("start_seconds"), launch.start_seconds.into(), 1, SECONDS_MAX);
    faults.range(subject, &at("hang_seconds"), launch.hang_seconds.into(), HANG_SECONDS_MIN, SECONDS_MAX);
    let mut malformed =
        |field: &str, text: String| faults.add(subject, &at(field), Reason::Malformed { text });
    let variables = launch.env.iter().flat_map(|(name, value)| [name, value]);
    for (field, texts) in [("args", launch.args.iter().collect::<Vec<_>>()), ("env", variables.collect())] {
        if texts.iter().map(|text| text.len() + 1).sum::<usize>() > BYTES_MAX {
            malformed(field, format!("has more than {BYTES_MAX} bytes"));
        } else if texts.iter().any(|text| text.contains('\0')) {
            malformed(field, "contains a null character".to_owned());
        }
    }
    let mut flags = launch.args.iter().filter_map(|arg| arg.split('=').next());
    if let Some(flag) = flags.find(|flag| ["--host", "--port", "--uds"].contains(flag)) {
        malformed(
            "args",
            format!("must not have {flag}, because the agent chooses where the engine listens"),
        );
    }
    if launch.env.keys().any(|name| name.is_empty() || name.contains('=')) {
        malformed("env", "has a name that is empty or contains =".to_owned());
    }
}

const SECONDS_MAX: u64 = 24 * 3600;
/// Engines are probed once a second, and one slow probe proves nothing.
const HANG_SECONDS_MIN: u64 = 3;
/// Enough for a chat template as an argument.
const BYTES_MAX: usize = 32 << 10;
