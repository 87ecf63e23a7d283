//! Engines refuse fields of the chat, which the client never sent. This finds the client's own names for them.

use crate::error::ErrorObject;

#[derive(Debug, Clone, Default)]
pub struct FieldNames {
    /// Pairs of a chat's field and the client's.
    pub(crate) fields: &'static [(&'static str, &'static str)],
    /// For each message of the chat.
    pub(crate) origins: Vec<Origin>,
}

/// The part of the client's request that a message was made of: a field, or an entry of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Field(&'static str),
    Item(&'static str, usize),
}

impl Origin {
    /// The name of one of its fields, for errors.
    pub(crate) fn field(self, name: &str) -> String {
        match self {
            Self::Field(field) => field.to_owned(),
            Self::Item(list, at) if name.is_empty() => format!("{list}[{at}]"),
            Self::Item(list, at) => format!("{list}[{at}].{name}"),
        }
    }
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.field(""))
    }
}

impl FieldNames {
    /// Where a part of the chat begins in the client's request. A message may join several of the client's.
    pub fn origin_of(&self, in_chat: Origin) -> Origin {
        if let Origin::Item("messages", at) = in_chat
            && let Some(origin) = self.origins.get(at)
        {
            return *origin;
        }
        let (Origin::Field(field) | Origin::Item(field, _)) = in_chat;
        Origin::Field(self.fields.iter().find(|(chat, _)| *chat == field).map_or(field, |(_, own)| own))
    }

    /// Where each message of the chat begins.
    pub fn origins(&self) -> &[Origin] {
        &self.origins
    }

    pub(crate) fn renamed(&self, error: &ErrorObject) -> Option<ErrorObject> {
        let param = error.param.as_deref()?;
        let own = self.original(param).filter(|own| own != param)?;
        Some(ErrorObject {
            message: error.message.replacen(param, &own, 1),
            param: Some(own),
            ..error.clone()
        })
    }

    fn original(&self, param: &str) -> Option<String> {
        if let Some((at, rest)) = param.strip_prefix("messages[").and_then(|rest| rest.split_once(']')) {
            let origin = self.origins.get(at.parse::<usize>().ok()?)?;
            return Some(origin.field(if rest.starts_with(".content") { "content" } else { "" }));
        }
        let field = param.split(['.', '[']).next()?;
        self.fields.iter().find(|(chat, _)| *chat == field).map(|(_, own)| (*own).to_owned())
    }
}
