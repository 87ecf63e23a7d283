//! Imports from memory, and gives every result to the rules of voters.

use litellm::{ImportError, Imported, Options};
use std::io;
use std::path::Path;
use types::intent::{Change, ClientId, Expect, Operation, Resource, Write};
use types::{ClusterVersion, UnixMs};

#[derive(Default)]
pub struct World {
    /// The files besides `config.yaml`.
    pub files: Vec<(String, String)>,
    pub environment: Vec<(&'static str, &'static str)>,
}

impl World {
    pub fn import(&self, yaml: &str) -> Result<Imported, ImportError> {
        let options = Options {
            region: "us-east".parse().unwrap(),
            zone: "a".parse().unwrap(),
            tenant: "litellm".parse().unwrap(),
            environment: self.environment.iter().map(|&(name, value)| (name.into(), value.into())).collect(),
        };
        let read = |path: &Path| match self.files.iter().find(|(name, _)| path == Path::new(name)) {
            Some((_, text)) => Ok(text.clone()),
            None if path == Path::new("config.yaml") => Ok(yaml.to_owned()),
            None => Err(io::ErrorKind::NotFound.into()),
        };
        litellm::import(Path::new("config.yaml"), read, &options).inspect(|it| assert_accepted(&it.file))
    }
}

pub fn import(yaml: &str) -> Imported {
    World::default().import(yaml).unwrap()
}

/// A line of `model_list`, with more `litellm_params`.
pub fn entry(name: &str, parameters: &str) -> String {
    format!("- {{model_name: {name}, litellm_params: {{model: openai/m, {parameters}}}}}\n")
}

pub fn model_list(entries: impl IntoIterator<Item = String>) -> String {
    format!("model_list:\n{}", String::from_iter(entries))
}

/// `SETTING CODE` for each omission.
pub fn listed(imported: &Imported) -> Vec<String> {
    let line = |omission: &litellm::Omission| {
        let json = serde_json::to_value(omission).unwrap();
        format!("{} {}", omission.setting, json["code"].as_str().unwrap())
    };
    imported.omissions.iter().map(line).collect()
}

#[track_caller]
pub fn assert_has(imported: &Imported, parts: &[&str]) {
    for part in parts {
        assert!(imported.file.contains(part), "{part} is not in\n{}\n{}", imported.file, imported.report());
    }
}

fn assert_accepted(file: &str) {
    let place = "[[region]]\nname = 'us-east'\nlatitude_e6 = 0\nlongitude_e6 = 0\n[[zone]]\nname = 'a'\nregion = 'us-east'\n";
    let mut changes = Vec::new();
    for (kind, tables) in toml::from_str::<toml::Table>(&format!("{place}{file}")).unwrap() {
        for table in tables.as_array().unwrap().iter().cloned() {
            let resource = match &*kind {
                "region" => table.try_into().map(Resource::Region),
                "zone" => table.try_into().map(Resource::Zone),
                "node" => table.try_into().map(Resource::Node),
                "model" => table.try_into().map(Resource::Model),
                "version" => table.try_into().map(Resource::Version),
                "policy" => table.try_into().map(Resource::Policy),
                "tenant" => table.try_into().map(Resource::Tenant),
                _ => panic!("the file has a {kind}"),
            };
            changes.push(Change { expect: Expect::Absent, operation: Operation::Put(resource.unwrap()) });
        }
    }
    let mut state = state::State::default();
    let raise =
        state::Stamped { at: UnixMs(0), command: state::Command::RaiseVersion(ClusterVersion::NEWEST) };
    let _ = state.apply(1, &raise);
    let write = Write { client: ClientId([0; 16]), sequence: 1, changes, expects_shrink: false, act: None };
    assert_eq!(state::admission::check(&state, &write, ClusterVersion::NEWEST), [], "{file}");
    assert_eq!(state.check(&write), Ok(()), "{file}");
}
