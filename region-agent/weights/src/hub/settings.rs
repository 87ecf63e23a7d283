//! Settings for downloads from the environment: the same variables as for Hugging Face's own clients.

use crate::digests::Digests;
use outbound::Proxies;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Debug, Clone)]
pub struct Settings {
    /// `HF_ENDPOINT`: the hub or a mirror, without a slash at the end.
    pub endpoint: String,
    /// `HF_TOKEN`, or the token saved by `hf auth login`.
    pub token: Option<String>,
    /// `HF_HUB_CACHE`, or `hub` below `HF_HOME`.
    pub cache: PathBuf,
    /// `HF_HUB_ETAG_TIMEOUT`: how long to wait for the description of a file.
    pub response_timeout: Duration,
    /// `HF_HUB_DOWNLOAD_TIMEOUT`: how long a download may stall.
    pub silence_max: Duration,
    /// `HF_HUB_OFFLINE`: do not use the network.
    pub is_offline: bool,
    /// `HTTPS_PROXY`, `NO_PROXY` and similar variables.
    pub proxies: Proxies,
    /// The pause before an interrupted download continues.
    pub pause: Duration,
    /// Rhumb's own cache; none if the user has no home directory.
    pub own_cache: Option<PathBuf>,
}

impl Settings {
    pub fn from_environment() -> Self {
        Self::from(|name| std::env::var(name).ok(), std::env::home_dir().as_deref())
    }

    pub fn from(variable: impl Fn(&str) -> Option<String>, home: Option<&Path>) -> Self {
        // An empty variable counts as unset, as for the hub's own clients.
        let variable = |name: &str| {
            variable(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
        };
        let path = |name: &str| {
            let value = variable(name)?;
            let below_home = value.strip_prefix("~/").and_then(|rest| Some(home?.join(rest)));
            Some(below_home.unwrap_or_else(|| value.into()))
        };
        let seconds = |name: &str| {
            let value = variable(name).and_then(|value| value.parse().ok()).filter(|seconds| *seconds > 0);
            Duration::from_secs(value.unwrap_or(TIMEOUT_SECONDS)).min(TIMEOUT_MAX)
        };
        let is_set = |name: &str| {
            variable(name)
                .is_some_and(|value| ["1", "ON", "YES", "TRUE"].contains(&value.to_uppercase().as_str()))
        };
        let caches = path("XDG_CACHE_HOME").or_else(|| Some(home?.join(".cache")));
        let hub_home = path("HF_HOME")
            .unwrap_or_else(|| caches.clone().unwrap_or_else(std::env::temp_dir).join("huggingface"));
        let token_path = path("HF_TOKEN_PATH").unwrap_or_else(|| hub_home.join("token"));
        let kept_token = || Some(std::fs::read_to_string(token_path).ok()?.trim().to_owned());
        Self {
            endpoint: variable("HF_ENDPOINT")
                .unwrap_or_else(|| ENDPOINT.to_owned())
                .trim_end_matches('/')
                .to_owned(),
            token: variable("HF_TOKEN").or_else(kept_token).filter(|token| !token.is_empty()),
            cache: path("HF_HUB_CACHE").unwrap_or_else(|| hub_home.join("hub")),
            response_timeout: seconds("HF_HUB_ETAG_TIMEOUT"),
            silence_max: seconds("HF_HUB_DOWNLOAD_TIMEOUT"),
            is_offline: is_set("HF_HUB_OFFLINE"),
            proxies: Proxies::from_variables(variable),
            pause: PAUSE,
            own_cache: caches.map(|caches| caches.join("rhumb")),
        }
    }

    pub fn digests(&self) -> Digests {
        Digests::below(self.own_cache.as_ref().map(|cache| cache.join("digests")))
    }
}

const ENDPOINT: &str = "https://huggingface.co";
/// The default of the hub's own clients.
const TIMEOUT_SECONDS: u64 = 10;
/// Some users write a huge number for "never", which would overflow the clock.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);
const PAUSE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(variables: &[(&str, &str)]) -> Settings {
        let of = |name: &str| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        };
        Settings::from(of, Some(Path::new("/home/me")))
    }

    #[test]
    fn variables_of_hugging_face_are_used() {
        let usual = settings(&[("HF_ENDPOINT", ""), ("HF_HUB_ETAG_TIMEOUT", "soon")]);
        assert_eq!(usual.endpoint, "https://huggingface.co");
        assert_eq!(usual.cache, Path::new("/home/me/.cache/huggingface/hub"));
        assert_eq!(
            (usual.response_timeout, usual.token, usual.is_offline),
            (Duration::from_secs(10), None, false)
        );

        let home = tempfile::tempdir().unwrap();
        std::fs::write(home.path().join("token"), "hf_kept\n").unwrap();
        let home = home.path().to_str().unwrap();
        let set = settings(&[
            ("HF_ENDPOINT", "http://mirror/hf/"),
            ("HF_HOME", home),
            ("HF_HUB_CACHE", "~/models"),
            ("HF_HUB_ETAG_TIMEOUT", "1500000000"),
            ("HF_HUB_OFFLINE", "true"),
        ]);
        assert_eq!((set.endpoint.as_str(), set.is_offline), ("http://mirror/hf", true));
        assert_eq!((set.cache, set.response_timeout), (PathBuf::from("/home/me/models"), TIMEOUT_MAX));
        assert_eq!(set.token.as_deref(), Some("hf_kept"));
        assert_eq!(settings(&[("HF_HOME", home), ("HF_TOKEN", "hf_mine")]).token.as_deref(), Some("hf_mine"));
    }
}
