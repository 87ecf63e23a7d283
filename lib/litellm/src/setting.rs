//! The tree of a configuration, in which each setting remembers what became of it.
//!
//! Code that reads a setting says [`Setting::carry`], [`Setting::change`] or [`Setting::leave_out`]. If it says nothing,
//! or never reads the setting, [`Setting::omissions`] lists it. So a mistake adds a line to the list, and loses nothing.

use crate::advice;
use crate::omission::{Effect, Omission, Reason};
use crate::secrecy::{shown_key, shown_name};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

#[derive(Clone)]
pub(crate) struct Setting {
    pub(crate) file: Rc<str>,
    pub(crate) line: usize,
    pub(crate) value: Value,
    progress: Cell<Progress>,
    notes: RefCell<Vec<(Effect, Reason)>>,
}

#[derive(Clone)]
pub(crate) enum Value {
    Null,
    /// Also numbers and booleans, because LiteLLM takes most of them in quotes too.
    Text(Rc<str>),
    List(Vec<Setting>),
    Map(Vec<Entry>),
}

pub(crate) type Entry = (Rc<str>, Setting);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    Unread,
    /// Its key is known. If it stays so, its value was not understood.
    Read,
    /// Each of its children has a progress of its own.
    Opened,
    /// It is carried over, or has a note that says why not. That includes its children.
    Settled,
    /// A later setting has the same key.
    Overridden,
}

impl Setting {
    pub(crate) fn new(file: Rc<str>, line: usize, value: Value) -> Self {
        Self { file, line, value, progress: Cell::new(Progress::Unread), notes: RefCell::default() }
    }

    /// A child of a mapping. One without a value counts as absent.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        let Value::Map(entries) = &self.value else { return None };
        self.advance(Progress::Opened);
        let (_, child) = entries.iter().rfind(|(name, _)| &**name == key)?;
        child.advance(Progress::Read);
        if matches!(child.value, Value::Null) {
            child.carry();
            return None;
        }
        Some(child)
    }

    /// The children of a mapping whose keys are the user's own; none for other values.
    pub(crate) fn entries(&self) -> Vec<(&str, &Self)> {
        let entries = self.unread_entries();
        entries.iter().for_each(|(_, child)| child.advance(Progress::Read));
        entries
    }

    /// The same, for a caller that may need only some of them.
    pub(crate) fn unread_entries(&self) -> Vec<(&str, &Self)> {
        let Value::Map(entries) = &self.value else { return Vec::new() };
        self.advance(Progress::Opened);
        entries
            .iter()
            .filter(|(_, child)| !child.is_overridden())
            .map(|(key, child)| (&**key, child))
            .collect()
    }

    /// The children of a list; none for other values.
    pub(crate) fn items(&self) -> &[Self] {
        let Value::List(items) = &self.value else { return &[] };
        self.advance(Progress::Opened);
        items.iter().for_each(|item| item.advance(Progress::Read));
        items
    }

    pub(crate) fn text(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }

    pub(crate) fn carry(&self) {
        self.advance(Progress::Settled);
    }

    /// It is carried over, but does not act as it did.
    pub(crate) fn change(&self, reason: Reason) {
        self.note(Effect::Changed, reason);
        self.carry();
    }

    pub(crate) fn leave_out(&self, reason: Reason) {
        self.note(Effect::LeftOut, reason);
        self.carry();
    }

    /// Adds a line to the list, and leaves it open what becomes of the children.
    pub(crate) fn note(&self, effect: Effect, reason: Reason) {
        let mut notes = self.notes.borrow_mut();
        let note = (effect, reason);
        if !notes.contains(&note) {
            notes.push(note);
        }
    }

    pub(crate) fn is_overridden(&self) -> bool {
        self.progress.get() == Progress::Overridden
    }

    /// All that is not carried over as it was, in the order of the files.
    pub(crate) fn omissions(&self) -> Vec<Omission> {
        let mut omissions = Vec::new();
        self.list("", "", "", &mut omissions);
        omissions
    }

    fn advance(&self, to: Progress) {
        self.progress.set(self.progress.get().max(to));
    }

    fn list(&self, path: &str, parent: &str, key: &str, omissions: &mut Vec<Omission>) {
        let verdict = match self.progress.get() {
            Progress::Unread => Some(advice::for_key(parent, key)),
            Progress::Read => Some((Effect::LeftOut, Reason::BadValue)),
            Progress::Overridden => Some((Effect::LeftOut, Reason::Overridden)),
            Progress::Opened | Progress::Settled => None,
        };
        for (effect, reason) in self.notes.borrow().iter().cloned().chain(verdict) {
            omissions.push(Omission {
                file: self.file.to_string(),
                line: self.line,
                setting: path.to_owned(),
                effect,
                message: reason.to_string(),
                reason,
            });
        }
        if self.progress.get() != Progress::Opened {
            return;
        }
        match &self.value {
            Value::Null | Value::Text(_) => {}
            Value::List(items) => {
                for (at, item) in items.iter().enumerate() {
                    let label = item.model_name().map_or_else(|| at.to_string(), shown_name);
                    item.list(&format!("{path}[{label}]"), parent, key, omissions);
                }
            }
            Value::Map(entries) => {
                let dot = if path.is_empty() { "" } else { "." };
                for (name, child) in entries {
                    child.list(&format!("{path}{dot}{}", shown_key(name)), key, name, omissions);
                }
            }
        }
    }

    fn model_name(&self) -> Option<&str> {
        let Value::Map(entries) = &self.value else { return None };
        entries.iter().rfind(|(key, _)| &**key == "model_name")?.1.text()
    }
}

/// Marks each entry whose key comes again later.
pub(crate) fn mark_overridden(entries: &[Entry]) {
    let mut keys = BTreeSet::new();
    for (key, setting) in entries.iter().rev() {
        if !keys.insert(key) {
            setting.advance(Progress::Overridden);
        }
    }
}

/// The first of several places for one setting. The others are listed as overridden.
pub(crate) fn strongest<'a>(places: impl IntoIterator<Item = Option<&'a Setting>>) -> Option<&'a Setting> {
    let mut places = places.into_iter().flatten();
    let first = places.next()?;
    for other in places {
        if other.text().is_some() && other.text() == first.text() {
            other.carry();
        } else {
            other.leave_out(Reason::Overridden);
        }
    }
    Some(first)
}
