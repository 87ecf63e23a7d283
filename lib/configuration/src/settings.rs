//! What the comments of a configuration say: the doc comments of the structs that the file is read into.
//!
//! They are taken from the source, which is part of this binary, so each setting is described in one place. A derive
//! macro for doc comments would need seven more packages.

/// A setting of a role.
#[derive(Debug, Clone)]
pub struct Setting {
    pub name: &'static str,
    pub comment: String,
    /// A TOML value to show in a line that is commented out, if the configuration has none.
    pub example: Option<&'static str>,
    /// The settings of a table or of a list of tables; empty for a map, whose keys are data.
    pub inside: Vec<Self>,
}

/// Where the settings of a role are described.
#[derive(Debug, Clone, Copy)]
pub struct Source {
    /// The text of the Rust files with the structs. The outermost struct is called `File`.
    pub files: &'static [&'static str],
    /// Examples by path, such as `usage.dir`.
    pub examples: &'static [(&'static str, &'static str)],
}

impl Source {
    pub fn settings(&self) -> Vec<Setting> {
        self.fields_of("File", "")
    }

    /// The fields of a struct in their order. None if the type is not one of the structs here.
    fn fields_of(&self, kind: &str, inside: &str) -> Vec<Setting> {
        let head = format!("pub struct {kind} {{");
        let body = |file: &&'static str| {
            file.lines().skip_while(|line| *line != head).skip(1).take_while(|line| *line != "}")
        };
        let (mut settings, mut comment, mut renamed) = (Vec::new(), Vec::new(), None);
        for line in self.files.iter().flat_map(body).map(str::trim) {
            if let Some(text) = line.strip_prefix("///") {
                comment.push(text.trim());
            } else if let Some(rest) = line.strip_prefix("#[serde(rename = \"") {
                renamed = rest.split('"').next();
            } else if let Some((name, kind)) =
                line.strip_prefix("pub ").and_then(|line| line.split_once(": "))
            {
                let name = renamed.take().unwrap_or(name);
                let path = format!("{inside}{name}");
                // `Option<Vec<Inner>>` consists of three types, of which at most one is a struct here.
                let kinds = kind.split(|letter: char| !letter.is_alphanumeric());
                settings.push(Setting {
                    name,
                    comment: std::mem::take(&mut comment).join("\n"),
                    example: self.examples.iter().find(|(of, _)| *of == path).map(|(_, example)| *example),
                    inside: kinds.flat_map(|kind| self.fields_of(kind, &format!("{path}."))).collect(),
                });
            }
        }
        settings
    }
}
