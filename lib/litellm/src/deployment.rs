//! An entry of `model_list`, which LiteLLM calls a deployment: one model at one server.

use crate::omission::{Effect, Reason};
use crate::providers::Provider;
use crate::secrecy::has_key_prefix;
use crate::setting::{Setting, strongest};
use crate::variables::{Variables, variable_in};
use std::collections::BTreeMap;
use std::net::IpAddr;
use types::{BaseUrl, ServedName};

pub(crate) struct Deployment<'a> {
    /// `model_name`, which may be no valid name in Rhumb.
    pub(crate) group: &'a str,
    pub(crate) entry: &'a Setting,
    pub(crate) served_as: ServedName,
    pub(crate) url: BaseUrl,
    pub(crate) key: Option<ProviderKey<'a>>,
    pub(crate) slots: Option<u64>,
}

pub(crate) enum ProviderKey<'a> {
    Variable(String),
    /// The key itself is in this setting.
    Written(&'a Setting),
}

impl<'a> Deployment<'a> {
    pub(crate) fn parameter(&self, key: &str) -> Option<&'a Setting> {
        self.entry.get("litellm_params")?.get(key)
    }

    /// A limit or a price, which may also be in `model_info` or in the entry itself.
    pub(crate) fn anywhere(&self, key: &str) -> Option<&'a Setting> {
        let info = self.entry.get("model_info").and_then(|info| info.get(key));
        strongest([self.entry.get(key), self.parameter(key), info])
    }
}

/// Those that Rhumb can serve. Each other one is left out as a whole.
pub(crate) fn read_all<'a>(root: &'a Setting, variables: &Variables<'a>) -> Vec<Deployment<'a>> {
    let items = |key| root.get(key).map(Setting::items).unwrap_or_default();
    let credentials = items("credential_list").iter().filter_map(credential).collect();
    let read = |entry| read(entry, &credentials, variables).map_err(|reason| entry.leave_out(reason)).ok();
    items("model_list").iter().filter_map(read).collect()
}

fn credential(entry: &Setting) -> Option<(&str, &Setting)> {
    let name = entry.get("credential_name")?;
    let text = name.text()?;
    name.carry();
    let values = entry.get("credential_values")?;
    values.unread_entries();
    Some((text, values))
}

fn read<'a>(
    entry: &'a Setting,
    credentials: &BTreeMap<&str, &'a Setting>,
    variables: &Variables<'a>,
) -> Result<Deployment<'a>, Reason> {
    let text = |setting: Option<&'a Setting>| {
        setting.inspect(|it| it.carry()).map(|it| variables.text(it)).transpose()
    };
    let group = text(entry.get("model_name"))?.ok_or(Reason::Missing { field: "model_name" })?;
    let parameters = entry.get("litellm_params").ok_or(Reason::Missing { field: "litellm_params" })?;
    let model = text(parameters.get("model"))?.ok_or(Reason::Missing { field: "model" })?;
    if group.contains('*') || model.contains('*') {
        return Err(Reason::Wildcard);
    }
    if [group, model].iter().any(|name| has_key_prefix(name) || name.contains("://")) {
        return Err(Reason::LooksLikeKey);
    }
    let (provider, served_as) = Provider::from_model(model, text(parameters.get("custom_llm_provider"))?)?;
    let served_as = served_as.parse().map_err(|_| Reason::BadValue)?;

    let credential = text(parameters.get("litellm_credential_name"))?
        .map(|name| credentials.get(name).ok_or(Reason::Missing { field: "entry in credential_list" }))
        .transpose()?;
    let parameter = |key| parameters.get(key).or_else(|| credential?.get(key));
    let api_base = text(strongest([parameter("api_base"), parameter("base_url")]))?
        .or_else(|| provider.url_variables().iter().find_map(|name| variables.value(name)));
    let url = provider.url(api_base)?;
    if provider.is_translated() {
        entry.note(Effect::Changed, Reason::CompatibleApi { provider: provider.name });
    }
    if url.host() == "localhost" || url.host().parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
        entry.note(Effect::Changed, Reason::Loopback);
    }
    let key = match parameter("api_key") {
        Some(setting) => explicit_key(setting, &url),
        None => implicit_key(entry, provider, &url, variables),
    };
    let slots = parameters
        .get("max_parallel_requests")
        .and_then(|setting| variables.count(setting, SLOTS_MAX).inspect(|_| setting.change(Reason::PerEdge)));
    // So that its settings are listed one by one.
    entry.get("model_info").map(Setting::unread_entries);
    Ok(Deployment { group, entry, served_as, url, key, slots })
}

fn explicit_key<'a>(setting: &'a Setting, url: &BaseUrl) -> Option<ProviderKey<'a>> {
    let text = setting.text()?;
    setting.carry();
    let letters = text.to_ascii_lowercase().replace(['-', '_', ' ', '/'], "");
    if PLACEHOLDERS.contains(&letters.strip_prefix("sk").unwrap_or(&letters)) {
        setting.note(Effect::NotNeeded, Reason::PlaceholderKey);
        return None;
    }
    if !url.is_confidential() {
        setting.leave_out(Reason::UnencryptedKey);
        return None;
    }
    Some(
        variable_in(text)
            .map_or(ProviderKey::Written(setting), |name| ProviderKey::Variable(name.to_owned())),
    )
}

/// LiteLLM sends a provider's usual key to any `api_base`. Here only the provider's own host gets it.
fn implicit_key<'a>(
    entry: &Setting,
    provider: Provider,
    url: &BaseUrl,
    variables: &Variables<'_>,
) -> Option<ProviderKey<'a>> {
    let variable = provider.key_variable();
    if provider.owns(url) && url.is_confidential() {
        return Some(ProviderKey::Variable(variable));
    }
    if variables.is_set(&variable) {
        entry.note(Effect::Changed, Reason::ImplicitKey { variable });
    }
    None
}

/// What people write for a server without a key, because OpenAI's SDK insists on one. Without `sk` and punctuation.
const PLACEHOLDERS: [&str; 14] = [
    "",
    "none",
    "empty",
    "na",
    "dummy",
    "dummykey",
    "fake",
    "fakekey",
    "notneeded",
    "notrequired",
    "nokey",
    "nokeyrequired",
    "ollama",
    "lmstudio",
];
/// The most that voters accept.
const SLOTS_MAX: u64 = 4_096;
