//! What each role would reject in its file, except for paths, which can only be checked on its host.

use std::path::PathBuf;

pub fn edge(file: edge::File) -> Vec<String> {
    let tls = file.tls.map(|tls| edge::config::TlsFile { certificate: existing(), key: existing(), ..tls });
    let handover = file.handover.map(|_| PathBuf::from("/handover"));
    let file = edge::File { identity: existing(), data: existing(), tls, handover, ..file };
    edge::Config::try_from(file).err().map_or_else(Vec::new, |error| error.0)
}

pub fn region_agent(file: region_agent::File) -> Vec<String> {
    let problems = region_agent::Config::try_from(file).err().map_or_else(Vec::new, |error| error.problems);
    problems.iter().map(ToString::to_string).collect()
}

pub fn dns(file: dns::File) -> Vec<String> {
    let file = dns::File { identity: existing(), data: existing(), ..file };
    dns::Config::try_from(file).err().map_or_else(Vec::new, |error| error.0)
}

pub fn control_plane(file: control_plane::File) -> Vec<String> {
    let file = control_plane::File { identity: existing(), data: existing(), authority: None, ..file };
    control_plane::Config::try_from(file).err().map_or_else(Vec::new, |error| error.0)
}

fn existing() -> PathBuf {
    PathBuf::from("/")
}
