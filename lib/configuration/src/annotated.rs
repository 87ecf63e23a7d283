//! Writes a configuration as TOML with a comment above each setting, in the order of [`Setting`]s.

use crate::settings::Setting;
use serde::Serialize;
use std::fmt::Write;
use toml::{Table, Value};

pub fn toml(header: &str, file: &impl Serialize, settings: &[Setting]) -> Result<String, toml::ser::Error> {
    let table = Table::try_from(file)?;
    let (mut values, mut sections) = (comment(header), String::new());
    for setting in settings {
        let (name, about) = (&setting.name, comment(&setting.comment));
        match (table.get(name), setting.example) {
            (None, None) => {}
            (None, Some(example)) => values += &format!("\n{about}#{name} = {example}\n"),
            // In TOML everything after a section's header belongs to the section, so sections come last.
            (Some(Value::Table(section)), _) => {
                sections += &format!("\n{about}[{name}]\n{}", lines(section, &setting.inside));
            }
            (Some(Value::Array(rows)), _) if rows.iter().any(Value::is_table) => {
                values += &format!("\n{about}{}{name} = [\n", legend(&setting.inside));
                rows.iter().for_each(|row| values += &format!("    {},\n", inline(row, &setting.inside)));
                values += "]\n";
            }
            (Some(value), _) => values += &format!("\n{about}{name} = {value}\n"),
        }
    }
    for (name, value) in rest(&table, settings) {
        values += &format!("\n{} = {value}\n", quoted(name));
    }
    Ok(values + &sections)
}

fn comment(text: &str) -> String {
    text.lines().map(|line| format!("# {line}\n")).collect()
}

/// The comments for the settings of each row, once above all rows.
fn legend(settings: &[Setting]) -> String {
    settings.iter().map(|setting| comment(&format!("{}: {}", setting.name, setting.comment))).collect()
}

fn lines(table: &Table, settings: &[Setting]) -> String {
    let mut text = String::new();
    for setting in settings {
        let (name, about) = (&setting.name, comment(&setting.comment));
        match (table.get(name), setting.example) {
            (Some(value), _) => text += &format!("{about}{name} = {value}\n"),
            (None, Some(example)) => text += &format!("{about}#{name} = {example}\n"),
            (None, None) => {}
        }
    }
    for (name, value) in rest(table, settings) {
        text += &format!("{} = {value}\n", quoted(name));
    }
    text
}

fn inline(row: &Value, settings: &[Setting]) -> String {
    let Value::Table(table) = row else { return row.to_string() };
    let known = settings.iter().filter_map(|setting| Some((setting.name.clone(), table.get(&setting.name)?)));
    let unknown = rest(table, settings).map(|(name, value)| (quoted(name), value));
    let mut text = String::from("{");
    for (at, (name, value)) in known.chain(unknown).enumerate() {
        let comma = if at > 0 { "," } else { "" };
        write!(text, "{comma} {name} = {value}").expect("a string takes all that is written");
    }
    text + " }"
}

/// Keys of maps, which have no comment. A setting whose comment is missing is still written.
fn rest<'a>(table: &'a Table, settings: &'a [Setting]) -> impl Iterator<Item = (&'a String, &'a Value)> {
    table.iter().filter(|(name, _)| settings.iter().all(|setting| setting.name != name.as_str()))
}

fn quoted(name: &str) -> String {
    Value::from(name).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings;
    use schemars::JsonSchema;
    use serde::Deserialize;
    use types::field_order;

    #[derive(Serialize, Deserialize, JsonSchema)]
    #[schemars(extend("order" = field_order::<Self>()))]
    struct File {
        /// How many.
        slots: u8,
        /// Where.
        #[serde(default)]
        door: Option<Door>,
        /// Others.
        #[serde(rename = "peers")]
        neighbours: Vec<Peer>,
        /// One or
        /// two lines.
        zone: Option<String>,
    }

    #[derive(Serialize, Deserialize, JsonSchema)]
    #[schemars(extend("order" = field_order::<Self>()))]
    struct Door {
        /// Its address.
        ip: String,
        /// Its key.
        lock: u8,
    }

    #[derive(Serialize, Deserialize, JsonSchema)]
    #[schemars(extend("order" = field_order::<Self>()))]
    struct Peer {
        /// who
        name: String,
        /// where
        at: u8,
    }

    fn written(text: &str) -> String {
        let examples = &[("door", "\"[::]:1\""), ("door.lock", "7"), ("zone", "\"a\"")];
        let settings = settings::from_schema::<File>(examples);
        toml("Head.", &toml::from_str::<Table>(text).unwrap(), &settings).unwrap()
    }

    #[test]
    fn settings_have_the_doc_comments_and_the_order_of_the_struct() {
        let text = "new = 1\nslots = 2\npeers = [{ at = 1, name = 'x' }, { more = 3 }]\n\
            [door]\nip = '::1'\n'a.b' = 2\n";
        let expected = "# Head.\n\n# How many.\nslots = 2\n\n# Others.\n# name: who\n# at: where\npeers = [\n    \
            { name = \"x\", at = 1 },\n    { \"more\" = 3 },\n]\n\n# One or\n# two lines.\n#zone = \"a\"\n\n\
            \"new\" = 1\n\n# Where.\n[door]\n# Its address.\nip = \"::1\"\n# Its key.\n#lock = 7\n\"a.b\" = 2\n";
        assert_eq!(written(text), expected);
        assert_eq!(toml::from_str::<Table>(expected), toml::from_str(text));
    }

    #[test]
    fn no_value_leaves_its_place() {
        for text in [r#"zone = "a\"\n[door]\n# \\ '''""#, "peers = []", "slots = '''\n\n[[x]]'''"] {
            assert_eq!(toml::from_str::<Table>(&written(text)), toml::from_str(text), "{}", written(text));
        }
    }
}
