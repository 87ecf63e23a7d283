//! Finds the text in a response with images: the prompt as a model has rewritten it. The images are not parsed.

use crate::source::edited;
use regex_automata::meta::Regex;
use serde_json::value::RawValue;
use std::ops::Range;
use std::sync::LazyLock;

/// Where the strings of `revised_prompt` are, in JSON or in whole events.
pub struct RevisedPrompts(Vec<Range<usize>>);

impl RevisedPrompts {
    /// `None` if there are none.
    pub fn find(response: &[u8]) -> Option<Self> {
        static FIELD: LazyLock<Regex> = LazyLock::new(|| {
            let mut builder = Regex::builder();
            builder.syntax(regex_automata::util::syntax::Config::new().utf8(false).unicode(false));
            builder.build(r#""revised_prompt"\s*:\s*("(?:[^"\\]|\\.)*")"#).expect("it is valid")
        });
        let all =
            Vec::from_iter(FIELD.captures_iter(response).filter_map(|it| Some(it.get_group(1)?.range())));
        (!all.is_empty()).then_some(Self(all))
    }

    /// A response that has only these texts.
    pub fn to_json(&self, response: &[u8]) -> Vec<u8> {
        let texts = Vec::from_iter(self.0.iter().map(|range| &response[range.clone()]));
        [&br#"{"texts":["#[..], &texts.join(&b','), b"]}"].concat()
    }

    /// The response with the texts of that JSON, after they were masked.
    pub fn replace(self, response: &[u8], json: &[u8]) -> Option<Vec<u8>> {
        #[derive(serde::Deserialize)]
        struct Masked<'a> {
            #[serde(borrow)]
            texts: Vec<&'a RawValue>,
        }
        let Masked { texts } = serde_json::from_slice(json).ok()?;
        let texts = texts.into_iter().map(|text| text.get().to_owned());
        Some(edited(response, &Vec::from_iter(self.0.into_iter().zip(texts))))
    }
}
