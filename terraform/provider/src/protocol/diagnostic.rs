//! Errors and warnings, as Terraform shows them.

pub type Result<T> = std::result::Result<T, Diagnostic>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnostic {
    /// One line, in lower case.
    pub summary: String,
    /// The cause, and what to do.
    pub detail: String,
    /// The top-level attribute whose line Terraform quotes.
    pub attribute: Option<String>,
}

impl Diagnostic {
    pub fn new(summary: impl ToString, detail: impl ToString) -> Self {
        Self { summary: summary.to_string(), detail: detail.to_string(), attribute: None }
    }

    pub fn invalid(attribute: &str, detail: impl ToString) -> Self {
        Self::new(format!("invalid {attribute}"), detail).at(attribute)
    }

    #[must_use]
    pub fn at(self, attribute: &str) -> Self {
        Self { attribute: Some(attribute.to_owned()), ..self }
    }
}
