//! The sandbox: a whole Rhumb system on one Linux host, with real processes of this binary on loopback addresses.
//!
//! In reading order:
//! - [`layout`] and [`paths`]: addresses, and files on disk
//! - [`claim`]: locks, so that two sandboxes never share data or addresses
//! - [`write`], [`seed`]: configurations of the roles, and the resources of the cluster
//! - [`served_model`]: the models to serve; [`task`]: what each is for
//! - [`supervise`], [`ready`], [`replicas`]: the processes, and whether they are ready
//! - [`progress`], [`report`]: what `up` prints
//! - [`up`], [`detach`]: `rhumb up`; [`control`]: how the other commands talk to it; its [`console`], [`tool_server`] and [`manual`]
//! - [`down`], [`status`], [`ps`], [`start`], [`link`], [`logs`], [`view`]: the other commands

pub mod claim;
pub mod console;
pub mod control;
pub mod detach;
pub mod down;
mod firsthand;
pub mod layout;
pub mod link;
pub mod logs;
pub mod manual;
pub mod paths;
pub mod progress;
pub mod ps;
pub mod ready;
pub mod replicas;
pub mod report;
pub mod seed;
pub mod served_model;
pub mod start;
pub mod status;
pub mod supervise;
pub mod task;
pub mod tool_server;
pub mod up;
pub mod view;
pub mod write;

use anyhow::Context;
use layout::Layout;
use paths::Paths;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use terminal::failure::WrongUsage;
use types::RegionName;

/// Where a sandbox keeps its files unless `--data` says otherwise.
pub const DATA_DEFAULT: &str = ".rhumb";

#[derive(Debug, clap::Args)]
pub struct Data {
    /// Data directory of the sandbox
    #[arg(long = "data", value_name = "DIR", default_value = DATA_DEFAULT)]
    dir: PathBuf,
}

impl Data {
    pub fn paths(&self) -> anyhow::Result<Paths> {
        existing(&self.dir)
    }
}

/// The paths below a data directory that should exist.
pub fn existing(data: &Path) -> anyhow::Result<Paths> {
    match data.canonicalize() {
        // Without the directory, commands report that no sandbox runs there.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Ok(Paths::below(std::path::absolute(data).context("cannot find the current directory")?))
        }
        found => Ok(Paths::below(found.with_context(|| format!("cannot use {}", data.display()))?)),
    }
}

/// The layout of the last sandbox in this directory.
pub fn kept_layout(paths: &Paths) -> anyhow::Result<Layout> {
    kept_layout_if_any(paths)?
        .with_context(|| format!("no sandbox in {}; start one with `rhumb up`", paths.data().display()))
}

pub fn kept_layout_if_any(paths: &Paths) -> anyhow::Result<Option<Layout>> {
    // With a guessed layout, voters that have voted before could start with empty logs.
    read_json(&paths.layout(), "restore it, or choose another directory with `--data`")
}

/// `None` if the file does not exist. `remedy` says what to do if it is damaged.
fn read_json<T: serde::de::DeserializeOwned>(path: &Path, remedy: &str) -> anyhow::Result<Option<T>> {
    match std::fs::read(path) {
        Ok(text) => serde_json::from_slice(&text)
            .map(Some)
            .with_context(|| format!("{} is damaged; {remedy}", path.display())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Checks that the sandbox has a region.
pub fn known_region(paths: &Paths, region: RegionName) -> anyhow::Result<RegionName> {
    let known = kept_layout(paths)?.regions;
    if known.names().contains(&region) {
        return Ok(region);
    }
    Err(WrongUsage(format!("no region {region}; the sandbox has {known}")).into())
}
