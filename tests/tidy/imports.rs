//! Imports run one way between the top-level modules of some packages.
//!
//! It reads paths that start with `crate::` or `super::`, also in tests, and follows the names that `lib.rs` imports to
//! their modules. A call of a method needs no path, so it does not count.

use super::{root, rust_files_below};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;

/// The directories of the packages that must have no circle.
const ONE_WAY: &[&str] =
    &["chaos/runner", "control-plane", "control-plane/operator", "edge", "edge/routing", "region-agent"];

/// What each top-level module uses. What `lib.rs` defines itself counts as the module `lib`, which uses all others.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// A name that a `use` statement binds, and the first name of its path.
struct Import {
    name: String,
    from: String,
}

#[test]
fn no_modules_need_each_other() {
    let mut wrong = Vec::new();
    for package in ONE_WAY {
        let src = root().join(package).join("src");
        let files = Vec::from_iter(rust_files_below(&src).iter().map(|path| {
            let name = path.strip_prefix(&src).unwrap().with_extension("");
            (name.to_str().unwrap().to_owned(), fs::read_to_string(path).unwrap())
        }));
        if let Some(circle) = circle(&graph(&files)) {
            wrong.push(format!("{package}/src has a circle of imports: {circle}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_circle_is_found_in_any_form_of_path() {
    let circle_with = |file: &str, text: &str| {
        let lib = "use a::{A, inner::Thing as Other};\nfn run() {}";
        let files = [("lib", lib), ("a", "use crate::b::B;"), ("b", ""), ("c", ""), (file, text)];
        circle(&graph(&files.map(|(name, text)| (name.to_owned(), text.to_owned()))))
    };
    for (file, text) in [
        ("b", "use crate::{\n    c::{C, D},\n    a,\n};"),
        ("b", "fn f() { crate::a::go() }"),
        ("b", "use crate::Other;"),
        ("b", "use super::a;"),
        ("b/inner", "use super::super::{a::A};"),
        ("b", "mod tests {\n    use super::super::a;\n}"),
    ] {
        assert_eq!(circle_with(file, text).as_deref(), Some("a -> b -> a"), "{text}");
    }
    assert_eq!(circle_with("b", "use crate::run;").as_deref(), Some("b -> lib -> b"));
    for (file, text) in [
        ("b", "use crate::c::{a, C}; // crate::a"),
        ("b", "pub(crate) fn a() {}"),
        ("b/inner", "use super::a;"),
        ("b", "mod tests {\n    use super::a;\n}"),
    ] {
        assert_eq!(circle_with(file, text), None, "{text}");
    }
}

#[test]
fn no_re_export_hides_a_circle() {
    let circle_with = |lib: &str, used: &str| {
        let b = format!("use crate::{used};");
        let files = [("lib", lib), ("a", "use crate::b::B;"), ("b", b.as_str()), ("c", "")];
        circle(&graph(&files.map(|(name, text)| (name.to_owned(), text.to_owned()))))
    };
    for (lib, used) in [
        ("pub use a::A;", "A"),
        ("pub use self::a::A;", "A"),
        ("pub use crate::{c::C, a::{inner::{self}, A}};", "inner"),
        ("pub use {c::C, a::A};", "A"),
        ("pub use a as other;", "other::A"),
        ("pub use a::Error;\nuse std::io::Error as IoError;", "Error"),
        ("pub use a::A;\nfn run() { use c::A; }", "A"),
        ("pub use a::inner;\npub use inner::A;", "A"),
        ("pub use a::c;", "c"),
    ] {
        assert_eq!(circle_with(lib, used).as_deref(), Some("a -> b -> a"), "{lib}");
    }
    for (lib, used) in [("pub use a::*;", "A"), ("pub use a::A;", "*"), ("pub type Alias = a::A;", "Alias")] {
        assert_eq!(circle_with(lib, used).as_deref(), Some("b -> lib -> b"), "{lib}");
    }
    for (lib, used) in [("pub use {a::A, c::C};", "C"), ("pub use a::A;\npub use std::io::Error;", "Error")] {
        assert_eq!(circle_with(lib, used), None, "{lib}");
    }
}

/// Each file is named by its path below `src`, without `.rs`.
fn graph(files: &[(String, String)]) -> Graph {
    let top = |name: &str| name.split('/').next().unwrap().to_owned();
    let mut graph: Graph = files.iter().map(|(name, _)| (top(name), BTreeSet::new())).collect();
    let modules: BTreeSet<String> = graph.keys().cloned().collect();
    let imports = imported_names(&files.iter().find(|(name, _)| name == "lib").unwrap().1);
    for (name, text) in files.iter().filter(|(name, _)| name != "lib") {
        for used in names_at_root(text, name.split('/').count()) {
            let mut homes = origins(&used, &imports);
            // What is neither a module nor imported is defined in `lib.rs`, or comes from a glob.
            if homes.len() == 1 && !modules.contains(&used) {
                homes.insert("lib".to_owned());
            }
            homes.retain(|home| modules.contains(home) && *home != top(name));
            graph.get_mut(&top(name)).unwrap().extend(homes);
        }
    }
    graph.insert("lib".to_owned(), modules.into_iter().filter(|module| module != "lib").collect());
    graph
}

/// A name at the root of the package, and the first names of all paths through which `lib.rs` has imported it.
fn origins(name: &str, imports: &[Import]) -> BTreeSet<String> {
    let mut origins = BTreeSet::from([name.to_owned()]);
    while let Some(import) =
        imports.iter().find(|it| origins.contains(&it.name) && !origins.contains(&it.from))
    {
        origins.insert(import.from.clone());
    }
    origins
}

/// The names that a file imports outside of its functions and inner modules.
fn imported_names(text: &str) -> Vec<Import> {
    let tokens = tokens(text);
    let mut imports = Vec::new();
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate() {
        match token.as_str() {
            "{" => depth += 1,
            "}" => depth -= 1,
            "use" if depth == 0 && tokens[at + 1] != "<" => imports.extend(leaves(&tokens[at + 1..])),
            _ => {}
        }
    }
    imports
}

/// Reads the tree of one `use` statement, up to its semicolon.
fn leaves(tokens: &[String]) -> Vec<Import> {
    let mut imports = Vec::new();
    let mut path: Vec<&String> = Vec::new();
    // The length of the path at each open brace.
    let mut groups = Vec::new();
    for (token, next) in tokens.iter().zip(&tokens[1..]) {
        match token.as_str() {
            ";" => break,
            "{" => groups.push(path.len()),
            "}" => drop(groups.pop()),
            "," => path.truncate(groups.last().copied().unwrap_or(0)),
            ":" | "as" | "crate" => {}
            word => {
                if word != "self" {
                    path.push(token);
                }
                if [",", "}", ";"].contains(&next.as_str()) {
                    imports.push(Import { name: path[path.len() - 1].clone(), from: path[0].clone() });
                }
            }
        }
    }
    imports
}

/// The first names of the paths that reach the root of the package, from a file that is `depth` modules below it.
fn names_at_root(text: &str, depth: usize) -> Vec<String> {
    let (tokens, mut names) = (tokens(text), Vec::new());
    let tokens = Vec::from_iter(tokens.iter().map(String::as_str));
    // For each open brace, whether it begins a module.
    let mut blocks = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        match *token {
            "{" => blocks.push(at >= 2 && tokens[at - 2] == "mod"),
            "}" => drop(blocks.pop()),
            _ => {}
        }
        let depth = depth + blocks.iter().filter(|is_module| **is_module).count();
        let roots = [vec!["crate", ":", ":"], ["super", ":", ":"].repeat(depth)];
        let Some(path) = roots.iter().find_map(|root| tokens[at..].strip_prefix(&root[..])) else { continue };
        let (mut open, mut before) = (0, "{");
        for token in path {
            match *token {
                "{" => open += 1,
                "}" => open -= 1,
                name if open <= 1 && ["{", ","].contains(&before) => names.push(name.to_owned()),
                _ => {}
            }
            before = token;
            if open == 0 {
                break;
            }
        }
    }
    names
}

/// Words and single marks, without comments.
fn tokens(text: &str) -> Vec<String> {
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let code = text.lines().map(|line| line.split("// ").next().unwrap().split("//! ").next().unwrap());
    let letters = Vec::from_iter(code.flat_map(|line| line.chars().chain([' '])));
    let tokens = letters.chunk_by(|one, next| is_word(*one) && is_word(*next));
    tokens.filter(|token| !token[0].is_whitespace()).map(String::from_iter).collect()
}

/// One of the shortest circles, because that shows best what to change.
fn circle(graph: &Graph) -> Option<String> {
    let mut paths = Vec::from_iter(graph.keys().map(|module| vec![module.as_str()]));
    let mut reached = BTreeSet::new();
    while !paths.is_empty() {
        for path in std::mem::take(&mut paths) {
            for next in &graph[path[path.len() - 1]] {
                let longer = [&path[..], &[next]].concat();
                if next == path[0] {
                    return Some(longer.join(" -> "));
                }
                paths.extend(reached.insert((path[0], next)).then_some(longer));
            }
        }
    }
    None
}
