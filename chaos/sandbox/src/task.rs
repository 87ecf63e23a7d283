//! What a model of a sandbox is for, and so which request tries it.

use engine::model::head::Head;
use serde::{Deserialize, Serialize};
use types::ModelName;

/// A model as clients see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub name: ModelName,
    pub task: Task,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Task {
    Chat,
    Embed,
    Rerank,
    Classify,
}

impl Task {
    /// `head` is `None` for a model that generates text.
    pub fn from_head(head: Option<&Head>) -> Self {
        let is_served = |task: &Self| head.is_some_and(|head| head.paths().contains(&task.path()));
        [Self::Embed, Self::Rerank, Self::Classify].into_iter().find(is_served).unwrap_or(Self::Chat)
    }

    pub fn path(self) -> &'static str {
        match self {
            Self::Chat => "/v1/chat/completions",
            Self::Embed => "/v1/embeddings",
            Self::Rerank => "/v1/rerank",
            Self::Classify => "/classify",
        }
    }
}

impl Offer {
    /// The fields of a request, without the braces around them. `text` must need no escapes.
    pub fn fields(&self, text: &str) -> String {
        let input = match self.task {
            Task::Chat => format!(r#""messages": [{{"role": "user", "content": "{text}"}}]"#),
            Task::Embed | Task::Classify => format!(r#""input": "{text}""#),
            Task::Rerank => format!(r#""query": "{text}", "documents": ["Goodbye", "Hi"]"#),
        };
        format!(r#""model": "{}", {input}"#, self.name)
    }
}
