//! Turns the `config.yaml` of a LiteLLM proxy into a file for `rhumb apply`, and lists what it could not carry over.
//!
//! Nothing is dropped in silence: each setting remembers whether it was carried over, and all others are listed at the
//! end. No secret is printed: keys become names of variables, and the list quotes no values but names. In reading order:
//!
//! - `yaml` and `includes` read the files into a tree of `setting`s, whose `variables` are looked up on use
//! - `deployment` reads an entry of `model_list`, with the table of `providers`
//! - `models`, `servers`, `fallbacks` and `tenant` make the resources, and `file` writes them
//! - `omission` and `advice` say what is missing, and `secrecy` what they may quote

mod advice;
mod deployment;
mod fallbacks;
mod file;
mod includes;
mod models;
mod omission;
mod providers;
mod secrecy;
mod servers;
mod setting;
mod tenant;
mod variables;
mod yaml;

pub use omission::{Effect, Omission, Reason};
pub use servers::{Secret, SecretSource};
pub use yaml::YamlProblem;

use serde::Serialize;
use setting::Setting;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use types::{ModelName, RegionName, TenantName, ZoneName};
use variables::Variables;

/// What a configuration of LiteLLM does not say.
pub struct Options {
    /// Where the servers are.
    pub region: RegionName,
    pub zone: ZoneName,
    /// Gets the limits, aliases and fallbacks, through a policy of the same name.
    pub tenant: TenantName,
    /// The values for `os.environ/NAME` in addresses, names and numbers. Those of keys are never used.
    pub environment: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Imported {
    /// TOML for `rhumb apply`.
    pub file: String,
    pub models: Vec<ModelName>,
    /// Models without a price in the configuration. LiteLLM has a table of prices, and Rhumb has none.
    pub unpriced_models: Vec<ModelName>,
    /// The variables that edges need.
    pub secrets: Vec<Secret>,
    pub omissions: Vec<Omission>,
}

#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("cannot read {file}")]
    Read { file: String, source: io::Error },
    #[error("{file}:{line}: {problem}")]
    Yaml { file: String, line: usize, problem: YamlProblem },
    #[error("{file} is empty")]
    Empty { file: String },
    #[error(
        "{file} is not a configuration of LiteLLM: it has no `model_list` or other section at its top level"
    )]
    NotLiteLlm { file: String },
    #[error("{file}:{line}: `include` must be a list of paths")]
    BadInclude { file: String, line: usize },
    #[error("more than {most} files are included")]
    TooManyFiles { most: usize },
}

/// `read` returns the text of `path`, and of each file that it includes.
pub fn import(
    path: &Path,
    read: impl FnMut(&Path) -> io::Result<String>,
    options: &Options,
) -> Result<Imported, ImportError> {
    let root = includes::load(path, read)?;
    let variables = Variables::new(&root, &options.environment);
    let sections = Sections {
        router: root.get("router_settings"),
        library: root.get("litellm_settings"),
        general: root.get("general_settings"),
    };
    let deployments = deployment::read_all(&root, &variables);
    let mut models = models::from_deployments(&deployments, &sections, &variables);
    let (servers, secrets) = servers::from_models(&models);
    fallbacks::add(&mut models, &sections);
    let tenant = tenant::read(&models, &sections, &variables);
    let unpriced = models.iter().filter(|model| model.price.is_none());
    Ok(Imported {
        file: file::write(&models, &servers, &tenant, options),
        models: models.iter().map(|model| model.name.clone()).collect(),
        unpriced_models: unpriced.map(|model| model.name.clone()).collect(),
        secrets,
        omissions: root.omissions(),
    })
}

/// The settings of the whole proxy.
struct Sections<'a> {
    router: Option<&'a Setting>,
    library: Option<&'a Setting>,
    general: Option<&'a Setting>,
}

impl<'a> Sections<'a> {
    fn router(&self, key: &str) -> Option<&'a Setting> {
        self.router?.get(key)
    }

    fn library(&self, key: &str) -> Option<&'a Setting> {
        self.library?.get(key)
    }

    fn general(&self, key: &str) -> Option<&'a Setting> {
        self.general?.get(key)
    }
}
