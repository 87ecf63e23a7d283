//! Imports run one way between the top-level modules of some packages.
//!
//! It reads paths that start with `crate::` or `super::`, also in tests. A call of a method needs no path, so it does
//! not count.

use super::{root, rust_files_below};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;

const ONE_WAY: &[&str] = &["edge", "chaos/runner"];

/// What each top-level module uses. What `lib.rs` defines itself counts as the module `lib`, which uses all others.
type Graph = BTreeMap<String, BTreeSet<String>>;

#[test]
fn no_modules_need_each_other() {
    for package in ONE_WAY {
        let src = root().join(package).join("src");
        let files = Vec::from_iter(rust_files_below(&src).iter().map(|path| {
            let name = path.strip_prefix(&src).unwrap().with_extension("");
            (name.to_str().unwrap().to_owned(), fs::read_to_string(path).unwrap())
        }));
        let circle = circle(&graph(&files));
        assert!(circle.is_none(), "{package}/src has a circle of imports: {}", circle.unwrap_or_default());
    }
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

/// Each file is named by its path below `src`, without `.rs`.
fn graph(files: &[(String, String)]) -> Graph {
    let top = |name: &str| name.split('/').next().unwrap().to_owned();
    let mut graph: Graph = files.iter().map(|(name, _)| (top(name), BTreeSet::new())).collect();
    let modules: BTreeSet<String> = graph.keys().cloned().collect();
    let lib = tokens(&files.iter().find(|(name, _)| name == "lib").unwrap().1);
    // Modules may reach each other through the names that `lib.rs` imports.
    let mut homes = BTreeMap::new();
    for statement in lib.split(|token| token == ";") {
        let mut path = statement.iter().skip_while(|token| *token != "use").skip(1);
        if let Some(module) = path.find(|token| !["crate", ":"].contains(&token.as_str())) {
            homes.extend(path.map(|name| (name, module)));
        }
    }
    for (name, text) in files.iter().filter(|(name, _)| name != "lib") {
        for used in names_at_root(text, name.split('/').count()) {
            let home = homes.get(&used).map_or("lib", |home| home);
            let module = if modules.contains(&used) { &used } else { home };
            if module != top(name) && modules.contains(module) {
                graph.get_mut(&top(name)).unwrap().insert(module.to_owned());
            }
        }
    }
    graph.insert("lib".to_owned(), modules.into_iter().filter(|module| module != "lib").collect());
    graph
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
