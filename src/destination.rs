//! Where `rhumb drill load` sends requests, and with which key: a sandbox, a cluster, or any server by its URL.

use crate::commands::context::{self, ContextOptions};
use crate::version::IS_FOR_MEASURING;
use anyhow::Context;
use clap::Args;
use http::HeaderValue;
use load::Destination;
use load::target::{self, Target};
use operator::hosts::Hosts;
use outbound::Trust;
use sandbox::control::{self, Question};
use sandbox::kept_layout;
use sandbox::report::Report as Sandbox;
use std::path::{Path, PathBuf};
use terminal::failure::WrongUsage;
use terminal::say;
use types::RegionName;

/// Options for the target.
#[derive(Debug, Args)]
pub struct DestinationOptions {
    /// Send to the edges of these regions, at random [default: to the nearest edge of a sandbox, or all of a cluster]
    #[arg(long = "region", value_name = "NAMES", value_delimiter = ',', help_heading = TARGET)]
    regions: Vec<RegionName>,
    #[command(flatten)]
    context: ContextOptions,
    /// Send to any OpenAI-compatible server, by its base URL
    #[arg(long, value_name = "URL", conflicts_with_all = ["regions", "data", "context"], requires = "model")]
    #[arg(help_heading = TARGET)]
    url: Option<String>,
    /// API key [default: the sandbox's, or else the environment variable RHUMB_KEY, which process lists do not
    /// show]
    #[arg(long, value_name = "KEY", help_heading = TARGET)]
    key: Option<String>,
    /// Model to request [default: the sandbox's]
    #[arg(long, value_name = "NAME", help_heading = TARGET)]
    model: Option<String>,
    /// PEM file of CAs to trust instead of this host's, or of the cluster's own
    #[arg(long, value_name = "FILE", help_heading = TARGET)]
    cacert: Option<PathBuf>,
}

impl DestinationOptions {
    pub fn resolve(&self) -> anyhow::Result<Destination> {
        if !IS_FOR_MEASURING {
            say!(
                "note: this is a development build of rhumb; measure with a release build, which is several times as fast"
            );
        }
        match (&self.url, self.context.named()) {
            (Some(url), _) => self.at_url(url),
            (None, Some(file)) => self.at_cluster(&file),
            (None, None) if self.cacert.is_some() => {
                Err(WrongUsage("`--cacert` needs `--url`, or a cluster".to_owned()).into())
            }
            (None, None) => self.at_sandbox(),
        }
    }

    fn key(&self) -> Option<String> {
        self.key.clone().or_else(|| outbound::variable(KEY_VARIABLE))
    }

    /// Each edge at the address of its host. Where clients use a name or a load balancer, `--url` is the way.
    fn at_cluster(&self, file: &Path) -> anyhow::Result<Destination> {
        let (Some(key), Some(model)) = (self.key(), self.model.clone()) else {
            return Err(WrongUsage(format!(
                "a cluster needs `--model`, and an API key in {KEY_VARIABLE} or `--key`"
            ))
            .into());
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (hosts, _) = runtime.block_on(Hosts::ask(&runtime.block_on(context::connect(file))?));
        let authority = self.cacert.clone().map_or_else(|| context::clients_authority(file), Ok)?;
        let mut targets = Vec::new();
        for (host, url) in hosts.edge_urls() {
            if self.regions.is_empty() || self.regions.contains(&host.region) {
                targets.push(Target::new(&url, Some(host.region.to_string()), Trust::Only(&authority))?);
            }
        }
        anyhow::ensure!(!targets.is_empty(), "no such edge reaches a voter; `rhumb host list` shows all");
        let place = format!("{} edges", targets.len());
        Ok(Destination { targets, authorization: Some(authorization(&key)?), model, place, is_url: false })
    }

    fn at_url(&self, url: &str) -> anyhow::Result<Destination> {
        let target = Target::new(url, None, self.cacert.as_deref().map_or(Trust::System, Trust::Only));
        let target = target.map_err(|error| match error.downcast::<target::UrlError>() {
            Ok(bad) => WrongUsage(bad.to_string()).into(),
            Err(error) => error.context("cannot set up TLS"),
        })?;
        if self.cacert.is_some() && !target.is_tls() {
            let problem = format!("`--cacert` needs TLS; use a URL with https:// instead of {url}");
            return Err(WrongUsage(problem).into());
        }
        let key = self.key();
        let model = self.model.clone().context("`--url` needs a model; choose one with `--model`")?;
        let authorization = key.as_deref().map(authorization).transpose()?;
        Ok(Destination { targets: vec![target], authorization, model, place: url.to_owned(), is_url: true })
    }

    fn at_sandbox(&self) -> anyhow::Result<Destination> {
        let paths = self.context.sandbox()?;
        let layout = kept_layout(&paths)?;
        // If it does not run, another sandbox may use its addresses.
        control::ask(&paths, &Question::Processes)?;
        let (key, model) = (sandbox::write::api_key(&paths)?, sandbox::served_model::name(&paths)?);
        let sandbox = Sandbox::new(&layout, &paths, &key, &model);
        let mut targets = Vec::new();
        for (at, name) in self.regions.iter().enumerate() {
            if self.regions[..at].contains(name) {
                return Err(WrongUsage(format!("region {name} is given twice")).into());
            }
            let region =
                sandbox.regions.iter().find(|region| region.name == *name).ok_or_else(|| {
                    WrongUsage(format!("no region {name}; the sandbox has {}", layout.regions))
                })?;
            targets.push(Target::new(&region.edge, Some(name.to_string()), Trust::System)?);
        }
        let place = if targets.is_empty() {
            targets.push(Target::new(&sandbox.endpoint, None, Trust::System)?);
            sandbox.endpoint
        } else {
            let names: Vec<&str> = self.regions.iter().map(RegionName::as_str).collect();
            format!("the edges of {}", names.join(", "))
        };
        Ok(Destination {
            targets,
            authorization: Some(authorization(self.key.as_ref().unwrap_or(&sandbox.api_key))?),
            model: self.model.clone().unwrap_or(sandbox.model),
            place,
            is_url: false,
        })
    }
}

fn authorization(key: &str) -> anyhow::Result<HeaderValue> {
    let mut value = HeaderValue::try_from(format!("Bearer {key}"))
        .map_err(|_| WrongUsage("an API key must be one line of plain text".to_owned()))?;
    value.set_sensitive(true);
    Ok(value)
}

const TARGET: &str = "Target";
const KEY_VARIABLE: &str = "RHUMB_KEY";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authorities_for_a_url_without_tls_are_wrong_usage() {
        let destination = DestinationOptions {
            regions: Vec::new(),
            context: ContextOptions::default(),
            url: Some("http://127.0.0.1:1/v1".to_owned()),
            key: None,
            model: Some("m".to_owned()),
            cacert: Some(PathBuf::from("ca.pem")),
        };
        let error = destination.resolve().err().unwrap();
        assert!(error.is::<WrongUsage>() && error.to_string().contains("--cacert"), "{error}");
    }

    #[test]
    fn a_key_with_a_line_break_is_rejected() {
        assert!(authorization("rk_a\r\nx: y").is_err());
        assert!(authorization("rk_a").is_ok());
    }
}
