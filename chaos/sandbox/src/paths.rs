//! The files of a sandbox.

use crate::layout::Instance;
use models::built_in;
use std::path::{Path, PathBuf};
use types::RegionName;

/// Everything below a sandbox's data directory.
#[derive(Debug, Clone)]
pub struct Paths {
    data: PathBuf,
}

impl Paths {
    /// `data` must be absolute, because roles run in other directories.
    pub fn below(data: PathBuf) -> Self {
        Self { data }
    }

    pub fn data(&self) -> &Path {
        &self.data
    }

    pub fn lock(&self) -> PathBuf {
        self.data.join("up.lock")
    }

    pub fn layout(&self) -> PathBuf {
        self.data.join("sandbox.json")
    }

    pub fn cluster(&self) -> PathBuf {
        self.data.join("cluster")
    }

    pub fn api_key(&self) -> PathBuf {
        self.data.join("api-key")
    }

    pub fn authority(&self) -> PathBuf {
        self.data.join("ca")
    }

    /// The models to serve, unless that is only the built-in one.
    pub fn model(&self) -> PathBuf {
        self.data.join("model.json")
    }

    pub fn models(&self) -> PathBuf {
        self.data.join(built_in::MODELS)
    }

    /// The identity for commands.
    pub fn operator(&self) -> PathBuf {
        self.data.join(OPERATOR)
    }

    /// The context file for commands.
    pub fn context(&self) -> PathBuf {
        self.data.join("operator.toml")
    }

    pub fn role_dir(&self, instance: &Instance) -> PathBuf {
        self.data.join("regions").join(instance.region.as_str()).join(instance.role.as_str())
    }

    pub fn config(&self, instance: &Instance) -> PathBuf {
        self.role_dir(instance).join(format!("{}.toml", instance.role))
    }

    /// Settings that replace those in [`Self::config`], if the file exists.
    pub fn overrides(&self, instance: &Instance) -> PathBuf {
        self.role_dir(instance).join("override.toml")
    }

    /// Lines of NAME=VALUE for the role's process, if the file exists.
    pub fn environment(&self, instance: &Instance) -> PathBuf {
        self.role_dir(instance).join("override.env")
    }

    pub fn identity(&self, instance: &Instance) -> PathBuf {
        self.role_dir(instance).join("identity")
    }

    /// A role's own data: a voter's log, the last known intent of edges and agents.
    pub fn role_data(&self, instance: &Instance) -> PathBuf {
        self.role_dir(instance).join("data")
    }

    /// Where all edges export raw usage records.
    pub fn raw_usage(&self) -> PathBuf {
        self.data.join("usage")
    }

    /// An empty file that says that a start had `--tool`.
    pub fn tool_marker(&self) -> PathBuf {
        self.data.join("tool")
    }

    /// The files and batches of all regions.
    pub fn stores(&self) -> PathBuf {
        self.data.join("stores")
    }

    /// An edge's certificate for clients.
    pub fn public_certificate(&self, instance: &Instance) -> PathBuf {
        self.role_dir(instance).join("public")
    }

    pub fn up_log(&self) -> PathBuf {
        self.data.join("logs").join("up.log")
    }

    pub fn region_logs(&self, region: &RegionName) -> PathBuf {
        self.data.join("logs").join(region.as_str())
    }

    pub fn log(&self, instance: &Instance) -> PathBuf {
        self.region_logs(&instance.region).join(format!("{}.log", instance.role))
    }
}

/// Below the data directory.
pub const OPERATOR: &str = "operator";
