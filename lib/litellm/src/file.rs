//! Writes the resources as TOML, in the short form of the manual. Text from the configuration is only ever in quotes.

use crate::Options;
use crate::models::ImportedModel;
use crate::servers::ImportedServer;
use crate::tenant::ImportedTenant;
use std::fmt::Display;
use types::{ModelVersion, Price};

pub(crate) fn write(
    models: &[ImportedModel<'_>],
    servers: &[ImportedServer],
    tenant: &ImportedTenant,
    options: &Options,
) -> String {
    let mut file = TomlFile::default();
    models.iter().for_each(|model| file.model(model));
    servers.iter().for_each(|server| file.server(server, options));
    let has_fallbacks =
        models.iter().any(|model| !model.fallbacks.is_empty() || model.long_context.is_some());
    file.policy(tenant, has_fallbacks, options);
    file.tenant(tenant, options);
    file.0
}

#[derive(Default)]
struct TomlFile(String);

impl TomlFile {
    fn model(&mut self, model: &ImportedModel<'_>) {
        self.begin("model");
        self.field("name", quoted(&model.name));
        if !model.fallbacks.is_empty() {
            self.field(
                "fallbacks",
                format!("[{}]", Vec::from_iter(model.fallbacks.iter().map(quoted)).join(", ")),
            );
        }
        self.optional("long_context", model.long_context.as_ref().map(quoted));
        self.optional("first_token_seconds", model.first_token_seconds);
        let Some(Price { input, cached_input, output }) = model.price else { return };
        self.begin("version");
        self.field("model", quoted(&model.name));
        self.field("version", quoted(ModelVersion::for_servers(&model.name)));
        let cached = if cached_input == input {
            String::new()
        } else {
            format!(r#"cached_input = "{cached_input}", "#)
        };
        self.field("price", format!(r#"{{ input = "{input}", {cached}output = "{output}" }}"#));
    }

    fn server(
        &mut self,
        ImportedServer { name, url, secret, slots, models }: &ImportedServer,
        options: &Options,
    ) {
        self.begin("node");
        self.field("node", quoted(format!("{}/{name}", options.region)));
        self.field("zone", quoted(&options.zone));
        self.field("kind", quoted("openai"));
        self.field("base_url", quoted(url));
        self.optional("secret", secret.as_ref().map(quoted));
        self.optional("slots", *slots);
        let models = Vec::from_iter(models.iter().map(|(name, served_as)| {
            if name.as_str() == served_as.as_str() {
                return quoted(name);
            }
            format!("{{ name = {}, served_as = {} }}", quoted(name), quoted(served_as))
        }));
        match &models[..] {
            [only] => self.field("models", format!("[{only}]")),
            all => self.field("models", format!("[\n  {},\n]", all.join(",\n  "))),
        }
    }

    fn policy(&mut self, tenant: &ImportedTenant, has_fallbacks: bool, options: &Options) {
        self.begin("policy");
        self.field("name", quoted(&options.tenant));
        self.optional("fallbacks", has_fallbacks.then_some(true));
        self.optional("cache_seconds", tenant.cache_seconds);
        for (alias, model) in &tenant.aliases {
            self.field(&format!("aliases.{}", quoted(alias)), quoted(model));
        }
    }

    fn tenant(&mut self, tenant: &ImportedTenant, options: &Options) {
        self.begin("tenant");
        self.field("name", quoted(&options.tenant));
        self.field("policy", quoted(&options.tenant));
        self.optional("limits.budget_per_month", tenant.budget_per_month.map(quoted));
        self.optional("limits.concurrent_requests", tenant.concurrent_requests);
        for (model, limits) in &tenant.model_limits {
            let model = quoted(model);
            self.optional(&format!("model_limits.{model}.requests_per_minute"), limits.requests_per_minute);
            self.optional(&format!("model_limits.{model}.tokens_per_minute"), limits.tokens_per_minute);
        }
    }

    fn begin(&mut self, kind: &str) {
        let gap = if self.0.is_empty() { "" } else { "\n" };
        self.0 += &format!("{gap}[[{kind}]]\n");
    }

    fn field(&mut self, key: &str, value: impl Display) {
        self.0 += &format!("{key} = {value}\n");
    }

    fn optional(&mut self, key: &str, value: Option<impl Display>) {
        if let Some(value) = value {
            self.field(key, value);
        }
    }
}

/// A TOML string in ASCII, so that it hides nothing from a reader, and survives any shell's redirection.
fn quoted(text: impl Display) -> String {
    let escaped = |letter: char| match letter {
        '"' | '\\' => format!("\\{letter}"),
        ' '..='~' => letter.to_string(),
        _ => format!("\\U{:08X}", u32::from(letter)),
    };
    format!("\"{}\"", String::from_iter(text.to_string().chars().map(escaped)))
}
