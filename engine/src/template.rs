//! Renders chat messages with the model's template, in the form on which it was trained.

mod transformers;

use crate::manifest::Manifest;
use crate::model::config::TEMPLATE;
use crate::turn::{CALL, THINK_END};
use minijinja::value::Serde;
use minijinja::{Environment, Error, Value};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;

#[derive(Debug)]
pub struct ChatTemplate {
    environment: Environment<'static>,
    knows_calls: bool,
    knows_thoughts: bool,
}

/// What a template renders: `messages`, `add_generation_prompt`, `tools`, and whatever else it reads.
pub type Variables = serde_json::Map<String, serde_json::Value>;

/// Why the model's template cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TemplateError {
    #[error("cannot read the chat template; copy the model again")]
    Unreadable(#[source] std::io::Error),
    #[error("tokenizer_config.json is invalid; copy the model again")]
    NotAConfig(#[source] serde_json::Error),
    #[error("the chat template is not valid Jinja; choose another model")]
    NotJinja(#[source] Error),
}

/// Why messages cannot be rendered.
#[derive(Debug, thiserror::Error)]
pub enum RenderError {
    #[error("this model has no chat template; use /v1/completions")]
    NoTemplate,
    /// The template's own message, which is meant for the client.
    #[error("the model's chat template rejects these messages: {0}")]
    Refused(String),
}

impl ChatTemplate {
    pub fn read(directory: &Path, manifest: &Manifest) -> Result<Self, TemplateError> {
        let text =
            std::fs::read(directory.join("tokenizer_config.json")).map_err(TemplateError::Unreadable)?;
        let file: File = serde_json::from_slice(&text).map_err(TemplateError::NotAConfig)?;
        // Newer models have a separate file for the template. It is only part of the version if the manifest lists it.
        let template = if manifest.files.contains_key(TEMPLATE) {
            Some(std::fs::read_to_string(directory.join(TEMPLATE)).map_err(TemplateError::Unreadable)?)
        } else {
            file.chat_template.and_then(Templates::default)
        };
        Self::new(template, &file.other)
    }

    fn new(template: Option<String>, settings: &Settings) -> Result<Self, TemplateError> {
        let mut environment = transformers::environment();
        for (name, text) in special_tokens(settings) {
            environment.add_global(name.to_owned(), text);
        }
        // Templates expect these to be defined.
        environment.add_global("tools", ());
        environment.add_global("documents", ());
        let has = |word| template.as_ref().is_some_and(|template| template.contains(word));
        let (knows_calls, knows_thoughts) = (has("tools") && has(CALL), has(THINK_END));
        if let Some(template) = template {
            let source = transformers::source(&template);
            environment.add_template_owned(NAME, source).map_err(TemplateError::NotJinja)?;
        }
        Ok(Self { environment, knows_calls, knows_thoughts })
    }

    /// Whether it shows tools to the model, and asks for calls in the format that [`crate::turn`] reads.
    pub fn knows_calls(&self) -> bool {
        self.knows_calls
    }

    pub fn knows_thoughts(&self) -> bool {
        self.knows_thoughts
    }

    /// Returns the prompt. It has all special tokens as text, so the tokenizer must not add any. The template's clock
    /// shows the time at which the request was `created`, so that a replica that resumes it gets the same prompt.
    pub fn render(&self, variables: &Variables, created: u64) -> Result<String, RenderError> {
        let template = self.environment.get_template(NAME).map_err(|_| RenderError::NoTemplate)?;
        let variables = variables.iter().map(|(name, json)| (name.as_str(), Value::from(Serde(json))));
        let clock = ("strftime_now", transformers::strftime_at(created));
        let rendered = template.render(Value::from(variables.chain([clock]).collect::<BTreeMap<_, _>>()));
        rendered.map_err(|error| {
            RenderError::Refused(error.detail().map_or_else(|| error.kind().to_string(), str::to_owned))
        })
    }
}

type Settings = BTreeMap<String, serde_json::Value>;

#[derive(Deserialize)]
struct File {
    chat_template: Option<Templates>,
    #[serde(flatten)]
    other: Settings,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Templates {
    One(String),
    Named(Vec<Named>),
}

#[derive(Deserialize)]
struct Named {
    name: String,
    template: String,
}

impl Templates {
    fn default(self) -> Option<String> {
        match self {
            Self::One(template) => Some(template),
            Self::Named(all) => all.into_iter().find(|one| one.name == "default").map(|one| one.template),
        }
    }
}

/// The names and texts of `bos_token`, `pad_token` and the like. If two have one name, the later counts.
fn special_tokens(settings: &Settings) -> impl Iterator<Item = (&str, &str)> {
    let extra = settings.get("extra_special_tokens").and_then(serde_json::Value::as_object);
    let named =
        settings.iter().chain(extra.into_iter().flatten()).filter(|(name, _)| name.ends_with("_token"));
    let named =
        named.filter_map(|(name, token)| Some((&**name, token.get("content").unwrap_or(token).as_str()?)));
    // Templates add these to strings, even those of models that have none.
    [("bos_token", ""), ("eos_token", "")].into_iter().chain(named)
}

const NAME: &str = "chat";

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn render(template: &str, messages: &[(&str, &str)]) -> Result<String, RenderError> {
        let settings = r#"{"bos_token": {"content": "<s>"}, "pad_token": "<pad>", "add_bos_token": true,
            "extra_special_tokens": {"image_token": "<image>"}}"#;
        let template = ChatTemplate::new(Some(template.to_owned()), &serde_json::from_str(settings).unwrap());
        let template = template.unwrap();
        let message = |(role, content): &(&str, &str)| json!({"role": role, "content": content});
        let messages: Vec<_> = messages.iter().map(message).collect();
        let variables =
            serde_json::from_value(json!({"messages": messages, "add_generation_prompt": true})).unwrap();
        template.render(&variables, 1_709_210_096)
    }

    #[test]
    fn templates_of_published_models_render() {
        // Like the templates of Llama 2 (Python methods, loop variables) and ChatML (blocks on their own lines).
        let llama = "{{ bos_token }}{% for message in messages %}{% if loop.index0 % 2 == 0 %}[INST] {{ message['content'].strip() }} [/INST]{% else %}{{ message.content | trim }}{% endif %}{% endfor %}";
        let turns = [("user", " hi "), ("assistant", "yes "), ("user", "{{ more }}")];
        assert_eq!(render(llama, &turns).unwrap(), "<s>[INST] hi [/INST]yes[INST] {{ more }} [/INST]");
        let chatml = "{% for message in messages %}\n  {% if true %}\n<{{ message.role }}>\n{{ message.content }}\n  {% endif %}\n{% endfor %}\n{% if add_generation_prompt %}<assistant>{% endif %}";
        assert_eq!(render(chatml, &[("user", "a\n")]).unwrap(), "<user>\na\n\n<assistant>");
    }

    /// The expected texts are those of transformers 5.19.
    #[test]
    fn templates_get_what_transformers_gives_them() {
        for (template, expected) in [
            ("a \n {%- generation -%} b\n  {% endgeneration %}\nc {{ 'generation' }}", "ab\nc generation"),
            ("{% set x = 1 %}{%generation%}{% set x = 2 %}{%endgeneration%}{{ x }}", "1"),
            ("{{ strftime_now('%d %b %Y, %-m %A %H:%M') }}", "29 Feb 2024, 2 Thursday 12:34"),
            ("{{ tools is none }} {{ documents is none }} {{ tools is defined }}", "True True True"),
            ("{{ pad_token }}{{ image_token }}{{ add_bos_token }}{{ unk_token }}", "<pad><image>"),
            ("{{ messages | tojson }}", r#"[{"role": "user", "content": "<é> & '\"🧭"}]"#),
            ("{{ messages[0].content | tojson(ensure_ascii=true) }}", r#""<\u00e9> & '\"\ud83e\udded""#),
            ("{{ {'b': 1.0, 'a': none} | tojson(separators=(',', ':')) }}", r#"{"b":1.0,"a":null}"#),
            (
                "{{ {'b': [], 'a': [true]} | tojson(indent=1, sort_keys=true) }}",
                "{\n \"a\": [\n  true\n ],\n \"b\": []\n}",
            ),
            ("{% if true %}\r\na\r\n{% endif %}", "a\n"),
        ] {
            assert_eq!(render(template, &[("user", "<é> & '\"🧭")]).unwrap(), expected, "{template}");
        }
        let cycle = "{% set it = namespace() %}{% set it.own = it %}{{ it | tojson }}";
        for wrong in ["{{ strftime_now('%') }}", cycle] {
            assert!(render(wrong, &[]).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_template_s_own_error_is_returned() {
        let template = "{{ raise_exception('roles must alternate: ' + messages[0].role) }}";
        let error = render(template, &[("tool", "")]).unwrap_err().to_string();
        assert!(error.ends_with("roles must alternate: tool"), "{error}");
        let none = ChatTemplate::new(None, &Settings::new()).unwrap();
        assert!(matches!(none.render(&Variables::new(), 0), Err(RenderError::NoTemplate)));
    }
}
