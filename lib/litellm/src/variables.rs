//! Looks up `os.environ/NAME`, in the configuration's `environment_variables` and then in the environment.

use crate::omission::Reason;
use crate::secrecy::looks_like_key;
use crate::setting::Setting;
use std::collections::BTreeMap;

pub(crate) struct Variables<'a> {
    configured: BTreeMap<&'a str, &'a Setting>,
    environment: &'a BTreeMap<String, String>,
}

impl<'a> Variables<'a> {
    pub(crate) fn new(root: &'a Setting, environment: &'a BTreeMap<String, String>) -> Self {
        let configured = root.get("environment_variables").map(Setting::unread_entries).unwrap_or_default();
        Self { configured: configured.into_iter().collect(), environment }
    }

    /// The text of a setting that is no secret.
    pub(crate) fn text(&self, setting: &'a Setting) -> Result<&'a str, Reason> {
        let text = setting.text().ok_or(Reason::BadValue)?;
        let Some(name) = variable_in(text) else {
            return if text.starts_with(PREFIX) { Err(Reason::BadValue) } else { Ok(text) };
        };
        let upper = name.to_ascii_uppercase();
        if SECRET_ENDINGS.iter().any(|ending| upper.ends_with(ending)) && !upper.ends_with("PER_TOKEN") {
            return Err(Reason::LooksLikeKey);
        }
        self.value(name).ok_or_else(|| Reason::UnsetVariable { variable: name.to_owned() })
    }

    /// A number from 0 up. A setting that has none is left out.
    pub(crate) fn number(&self, setting: &'a Setting) -> Option<f64> {
        let number = self.text(setting).and_then(|text| {
            let number: Option<f64> = text.trim().replace('_', "").parse().ok();
            number.filter(|number| number.is_finite() && *number >= 0.0).ok_or(Reason::BadValue)
        });
        number.map_err(|reason| setting.leave_out(reason)).ok()
    }

    /// A whole number from 1 to `most`. A setting that has none is left out.
    pub(crate) fn count(&self, setting: &'a Setting, most: u64) -> Option<u64> {
        let number = self.number(setting)?;
        if number.fract() != 0.0 || !(1.0..=most as f64).contains(&number) {
            setting.leave_out(Reason::OutOfRange { most });
            return None;
        }
        Some(number as u64)
    }

    pub(crate) fn value(&self, name: &str) -> Option<&'a str> {
        let from_environment = |name: &str| self.environment.get(name).map(String::as_str);
        let value = match self.configured.get(name) {
            Some(setting) => {
                let text = setting.text()?;
                setting.carry();
                match variable_in(text) {
                    Some(other) if other == name => from_environment(name),
                    Some(_) => None,
                    None => Some(text),
                }
            }
            None => from_environment(name),
        };
        // A `.env` file from Windows leaves carriage returns.
        value.map(str::trim).filter(|value| !value.is_empty())
    }

    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.configured.contains_key(name) || self.environment.contains_key(name)
    }
}

/// The name in `os.environ/NAME`, or in `${NAME}`, which many replace before LiteLLM reads the file.
pub(crate) fn variable_in(text: &str) -> Option<&str> {
    let name = text.strip_prefix(PREFIX).or_else(|| text.strip_prefix("${")?.strip_suffix('}'))?;
    let is_name = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    (is_name && !looks_like_key(name)).then_some(name)
}

const PREFIX: &str = "os.environ/";
/// The values of such variables are never read, whatever setting names them.
const SECRET_ENDINGS: [&str; 4] = ["KEY", "SECRET", "TOKEN", "PASSWORD"];
const NAME_BYTES_MAX: usize = 128;
