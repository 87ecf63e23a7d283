//! Imports run one way between the top-level modules of some packages. A module that only declares others is a folder,
//! and those count as top-level modules in its place.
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

/// The names from the root of a package to an item.
type Path = Vec<String>;

/// A name that a `use` statement binds, and its path.
struct Import {
    name: String,
    path: Path,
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

#[test]
fn the_modules_of_a_folder_count_one_by_one() {
    let circle_with = |file: &str, text: &str| {
        let files = [
            ("lib", "pub use f::g::a::A;"),
            ("f", "//! A folder.\nmod b;\npub(crate) mod g;"),
            ("f/g", "mod a;\nmod c;"),
            ("f/g/a", "use crate::f::b::B;"),
            ("f/g/c", ""),
            ("f/b", ""),
            (file, text),
        ];
        circle(&graph(&files.map(|(name, text)| (name.to_owned(), text.to_owned()))))
    };
    for (file, text) in [
        ("f/b", "use crate::f::g::{c::C, a};"),
        ("f/b", "use super::g::a::A;"),
        ("f/b/inner", "fn f() { super::super::g::a::go() }"),
        ("f/b", "use crate::A;"),
        ("f/b", "use crate::f::g;"),
        ("f/b", "use crate::f::g::*;"),
    ] {
        assert_eq!(circle_with(file, text).as_deref(), Some("f/b -> f/g/a -> f/b"), "{text}");
    }
    assert_eq!(circle_with("f/b", "use crate::f::g::c::C;"), None);
}

/// Each file is named by its path below `src`, without `.rs`.
fn graph(files: &[(String, String)]) -> Graph {
    let folders = BTreeSet::from_iter(
        files.iter().filter(|(name, text)| name != "lib" && is_folder(text)).map(|(name, _)| name.clone()),
    );
    let path_of = |name: &str| Path::from_iter(name.split('/').map(str::to_owned));
    let tops = files.iter().map(|(name, _)| top(&path_of(name), &folders));
    let modules: BTreeSet<String> = tops.filter(|top| !folders.contains(top)).collect();
    let imports = imported_names(&files.iter().find(|(name, _)| name == "lib").unwrap().1);
    let mut graph: Graph = modules.iter().map(|module| (module.clone(), BTreeSet::new())).collect();
    for (name, text) in files.iter().filter(|(name, _)| name != "lib" && !folders.contains(name)) {
        let own = top(&path_of(name), &folders);
        for used in used_paths(text, &path_of(name)) {
            let tops = Vec::from_iter(origins(used, &imports).iter().map(|path| top(path, &folders)));
            // Whoever imports a folder may use all that is in it.
            let is_used = |module: &&String| {
                tops.iter().any(|top| *module == top || module.starts_with(&format!("{top}/")))
            };
            let mut homes: BTreeSet<String> = modules.iter().filter(is_used).cloned().collect();
            // What is neither a module nor imported is defined in `lib.rs`, or comes from a glob.
            if homes.is_empty() && tops.len() == 1 {
                homes.insert("lib".to_owned());
            }
            homes.remove(&own);
            graph.get_mut(&own).unwrap().extend(homes);
        }
    }
    graph.insert("lib".to_owned(), modules.into_iter().filter(|module| module != "lib").collect());
    graph
}

fn is_folder(text: &str) -> bool {
    let tokens = tokens(text);
    let is_declaration =
        |statement: &[String]| matches!(statement, [.., keyword, _, end] if keyword == "mod" && end == ";");
    !tokens.is_empty()
        && !tokens.contains(&"{".to_owned())
        && tokens.split_inclusive(|token| token == ";").all(is_declaration)
}

/// The beginning of a path, up to its first name that is no folder.
fn top(path: &[String], folders: &BTreeSet<String>) -> String {
    let length = (1..path.len()).find(|length| !folders.contains(&path[..*length].join("/")));
    path[..length.unwrap_or(path.len())].join("/")
}

/// A path, and all paths that it stands for by the imports of `lib.rs`.
fn origins(path: Path, imports: &[Import]) -> Vec<Path> {
    let mut origins = vec![path];
    let mut unused = Vec::from_iter(imports);
    let mut next = 0;
    while let Some(path) = origins.get(next).cloned() {
        let followed = unused.extract_if(.., |import| path.first() == Some(&import.name));
        origins.extend(followed.map(|import| [&import.path, &path[1..]].concat()));
        next += 1;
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
            "use" if depth == 0 && tokens[at + 1] != "<" => {
                read_tree(&tokens[at + 1..], Path::new(), &mut imports);
            }
            _ => {}
        }
    }
    imports
}

/// The paths of a file that begin with `crate` or `super`, from the root of the package.
fn used_paths(text: &str, module: &[String]) -> Vec<Path> {
    let tokens = tokens(text);
    let mut used = Vec::new();
    // For each open brace, the module that it begins.
    let mut blocks = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        match token.as_str() {
            "{" => blocks.push((at >= 2 && tokens[at - 2] == "mod").then(|| tokens[at - 1].clone())),
            "}" => drop(blocks.pop()),
            "crate" | "super"
                if tokens[at + 1] == ":" && !tokens[..at].ends_with(&[":", ":"].map(str::to_owned)) =>
            {
                let here = module.iter().chain(blocks.iter().flatten()).cloned().collect();
                read_tree(&tokens[at..], here, &mut used);
            }
            _ => {}
        }
    }
    used.into_iter().map(|import| import.path).collect()
}

/// Reads a path or a tree of paths that continues `path`, and returns the tokens after it.
fn read_tree<'a>(mut tokens: &'a [String], mut path: Path, leaves: &mut Vec<Import>) -> &'a [String] {
    loop {
        match tokens[0].as_str() {
            "{" => {
                while tokens[0] != "}" && tokens[1] != "}" {
                    tokens = read_tree(&tokens[1..], path.clone(), leaves);
                }
                return &tokens[if tokens[0] == "}" { 1 } else { 2 }..];
            }
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" | "*" => {}
            name => path.push(name.to_owned()),
        }
        let (name, rest) = match &tokens[1..] {
            [one, two, rest @ ..] if one == ":" && two == ":" => {
                tokens = rest;
                continue;
            }
            [keyword, name, rest @ ..] if keyword == "as" => (name, rest),
            rest if tokens[0] == "self" => (&path[path.len() - 1], rest),
            rest => (&tokens[0], rest),
        };
        let name = name.clone();
        leaves.push(Import { name, path });
        return rest;
    }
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
