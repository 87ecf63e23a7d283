//! Fills templates. Drill files, engines and hosts wrote the texts, so none of them may act as markup.

use minijinja::syntax::SyntaxConfig;
use minijinja::{Environment, Value, escape_formatter};
use terminal::text::visible;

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

/// The extensions `.html` and `.xml` switch escaping on.
const TEMPLATES: [(&str, &str); 5] = [
    ("junit.xml", include_str!("../templates/junit.xml")),
    ("page.html", include_str!("../templates/page.html")),
    ("drill.html", include_str!("../templates/drill.html")),
    ("plots.html", include_str!("../templates/plots.html")),
    ("page.css", include_str!("../templates/page.css")),
];
