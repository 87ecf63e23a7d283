//! The texts that a guard's model gets: one for each item of a request, and one for each text of a response.

use crate::fold;
use crate::parts::{self, Parts};
use crate::source::{Place, Source};
use openai::BadRequest;
use types::intent::TextRole;

#[derive(Default)]
pub struct Prompt(pub Vec<PromptText>);

pub struct PromptText {
    /// With a line break between its parts.
    pub text: String,
    pub role: Option<TextRole>,
    pub place: Option<Place>,
}

impl Prompt {
    pub fn read(source: &Source) -> Result<Self, BadRequest> {
        let mut all = Vec::new();
        let mut count = 0;
        source.items(|item| {
            if !parts::is_for_models(&item) {
                return Ok(());
            }
            let Parts { text: decoded, list, text_count, role, signatures, .. } = Parts::read(item)?;
            parts::count(&mut count, list.len() + signatures.len())?;
            let mut text = String::with_capacity(decoded.len());
            for (at, part) in list.into_iter().take(text_count).enumerate() {
                if at > 0 {
                    text.push_str(part.separator);
                }
                fold::append(&decoded[part.range], part.reading, &mut text);
            }
            if text_count > 0 {
                all.push(PromptText { text, role, place: item.place() });
            }
            Ok(())
        })?;
        Ok(Self(all))
    }

    /// The text from which a piece is borrowed.
    pub fn text_around(&self, piece: &str) -> Option<&PromptText> {
        self.0.iter().find(|it| it.text.as_bytes().as_ptr_range().contains(&piece.as_ptr()))
    }

    pub fn texts(&self) -> Vec<&str> {
        self.0.iter().map(|it| it.text.as_str()).collect()
    }
}

#[cfg(test)]
mod tests;
