//! Fills templates. Drill files, engines and hosts wrote the texts, so none of them may act as markup.

use minijinja::syntax::SyntaxConfig;
use minijinja::{Environment, Value, escape_formatter};

pub fn render(name: &str, context: Value) -> String {
    let mut environment = Environment::new();
    let syntax = SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).build();
    environment.set_syntax(syntax.expect("the usual delimiters are distinct"));
    environment.set_formatter(|out, state, value| match value.as_str() {
        Some(text) if !value.is_safe() => escape_formatter(out, state, &visible(text).into()),
        _ => escape_formatter(out, state, value),
    });
    for (name, source) in TEMPLATES {
        environment.add_template(name, source).expect("tests render every template");
    }
    let rendered = environment.get_template(name).and_then(|template| template.render(context));
    rendered.expect("tests render every template") + "\n"
}

/// Spells out what XML forbids, what controls a terminal, and what reorders the text around it.
fn visible(text: &str) -> String {
    let mut shown = String::new();
    for letter in text.chars() {
        let is_bidi = matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        let is_control = letter.is_control() && !matches!(letter, '\n' | '\t');
        if is_bidi || is_control || matches!(letter, '\u{fffe}' | '\u{ffff}') {
            shown.extend(letter.escape_unicode());
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// The extensions `.html` and `.xml` switch escaping on.
const TEMPLATES: [(&str, &str); 5] = [
    ("junit.xml", include_str!("../templates/junit.xml")),
    ("page.html", include_str!("../templates/page.html")),
    ("drill.html", include_str!("../templates/drill.html")),
    ("plots.html", include_str!("../templates/plots.html")),
    ("page.css", include_str!("../templates/page.css")),
];
