//! Finds drills: built in by name, or in files.

use anyhow::Context;
use scenario::{BUILT_IN, Drill};
use std::path::Path;
use terminal::failure::WrongUsage;

pub struct Named {
    pub name: String,
    pub text: String,
    pub drill: Drill,
}

pub fn built_in() -> anyhow::Result<Vec<Named>> {
    BUILT_IN.iter().map(|(name, text)| parse(name, name, text)).collect()
}

/// `all`, `incidents`, names and paths. All are read before the first one runs.
pub fn find(arguments: &[String]) -> anyhow::Result<Vec<Named>> {
    let mut found = Vec::new();
    for wanted in arguments {
        match wanted.as_str() {
            "all" => found.extend(built_in()?),
            "incidents" => found.extend(built_in()?.into_iter().filter(|it| it.drill.incident.is_some())),
            _ => found.push(one(wanted)?),
        }
    }
    Ok(found)
}

pub fn one(wanted: &str) -> anyhow::Result<Named> {
    if let Some((name, text)) = BUILT_IN.iter().find(|(name, _)| *name == wanted) {
        return parse(name, name, text);
    }
    let path = Path::new(wanted);
    if !path.exists() && !wanted.contains(['/', '.']) {
        return Err(WrongUsage(format!("no drill is named {wanted:?}; `rhumb drill list` shows all")).into());
    }
    let text = disk::files::read_text(path, BYTES_MAX)
        .map_err(|error| WrongUsage(format!("cannot read {wanted}: {error}")))?;
    parse(&path.file_stem().context("a drill's file needs a name")?.to_string_lossy(), wanted, &text)
}

fn parse(name: &str, origin: &str, text: &str) -> anyhow::Result<Named> {
    let drill = Drill::parse(text).map_err(|bad| {
        let lines = Vec::from_iter(bad.to_string().lines().map(|line| line.replace(char::is_control, " ")));
        WrongUsage(format!("{origin} is not a valid drill:\n  {}", lines.join("\n  ")))
    })?;
    Ok(Named { name: name.to_owned(), text: text.to_owned(), drill })
}

const BYTES_MAX: u64 = 1 << 20;
