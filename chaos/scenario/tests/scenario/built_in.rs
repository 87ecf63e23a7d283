//! What is in `chaos/drills`.

use scenario::{BUILT_IN, Drill};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{env, fs};

fn drills() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("drills")
}

#[test]
fn every_drill_is_valid_and_can_fail() {
    let mut names = BTreeSet::new();
    for (name, text) in BUILT_IN {
        let drill = Drill::parse(text).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(names.insert(name), "two files are named {name}");
        assert!(drill.fails_without.is_some(), "{name} needs `fails_without`");
        let is_incident = drills().join(format!("incidents/{name}.toml")).exists();
        assert_eq!(drill.incident.is_some(), is_incident, "{name}: `[incident]` goes with `incidents/`");
    }
    assert!(!names.is_empty());
}

#[test]
fn the_schema_file_is_current() {
    let path = drills().join("schema.json");
    if env::var("RHUMB_GOLDEN").is_ok_and(|it| it == "write") {
        fs::write(&path, format!("{:#}\n", scenario::schema())).unwrap();
    }
    let file: serde_json::Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    assert!(file == scenario::schema(), "run `RHUMB_GOLDEN=write cargo test -p rhumb-scenario schema`");
}
