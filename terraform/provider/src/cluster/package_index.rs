//! `rhumb_package_index`: the two files that turn a directory of packages into a signed, flat apt source.

use super::{CLOCK_SKEW, Secret, TO_DESTROY, deb};
use crate::protocol::{Attribute, Change, Diagnostic, Plan, Resource, Result, Schema, Type, Value};
use crate::provider::Provider;
use async_trait::async_trait;
use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use std::collections::BTreeSet;
use std::path::Path;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

pub(super) struct PackageIndex;

struct Package {
    file: String,
    version: String,
    sha256: String,
    /// Its paragraph in `Packages`.
    entry: String,
}

#[async_trait]
impl Resource for PackageIndex {
    fn schema(&self) -> Schema {
        let text = |name, description| Attribute::computed(name, Type::String, description);
        Schema::new(
            "The index of an apt source, signed with a key from the provider's secret. Needs no cluster.",
            [
                Attribute::required("directory", Type::String, "With files `rhumb_VERSION_ARCH.deb`."),
                Attribute::computed("files", Type::map(Type::String), "The SHA-256 of each, by its name."),
                Attribute::computed("versions", Type::list(Type::String), "Of the packages, in no order."),
                text("packages", "The content of the file `Packages`."),
                text("release", "The content of the file `InRelease`."),
                text("package_key", "The public key that has signed it, as in `rhumb_authority`."),
            ],
        )
    }

    async fn plan(&self, provider: &Provider, Plan { prior, config, planned, .. }: &mut Plan) -> Result<()> {
        if config.is_null() {
            return Ok(());
        }
        if let Some(directory) = config["directory"].as_str() {
            let all = read_all(Path::new(directory)).map_err(|why| Diagnostic::invalid("directory", why))?;
            let versions = BTreeSet::from_iter(all.iter().map(|it| it.version.as_str()));
            planned.set("files", Value::object(all.iter().map(|it| (&*it.file, it.sha256.as_str().into()))));
            planned.set("versions", Value::from_iter(versions));
            planned.set("packages", String::from_iter(all.iter().map(|it| it.entry.as_str())));
        } else {
            ["files", "versions", "packages"].into_iter().for_each(|name| planned.set(name, Value::Unknown));
        }
        let key = Secret::from_provider(provider)?.map(|secret| Value::from(secret.package_key().public()));
        if planned["packages"] != prior["packages"] || key.is_some_and(|key| key != prior["package_key"]) {
            planned.set("release", Value::Unknown);
            planned.set("package_key", Value::Unknown);
        }
        Ok(())
    }

    async fn read(&self, _: &Provider, state: &Value) -> Result<Value> {
        Ok(state.clone())
    }

    async fn create(&self, provider: &Provider, change: &mut Change) -> Result<()> {
        self.update(provider, change).await
    }

    async fn update(&self, provider: &Provider, Change { planned, .. }: &mut Change) -> Result<()> {
        if planned["release"].is_known() {
            return Ok(());
        }
        let (key, at) = (
            Secret::known(Secret::from_provider(provider)?)?.package_key(),
            OffsetDateTime::now_utc() - CLOCK_SKEW,
        );
        let packages = planned["packages"].as_str().unwrap_or_default();
        let lines = [
            "Origin: Rhumb".to_owned(),
            "Label: Rhumb".to_owned(),
            format!("Date: {}", at.format(&Rfc2822).expect("the year has four digits")),
            "SHA256:".to_owned(),
            format!(" {} {} Packages", sha256(packages.as_bytes()), packages.len()),
        ];
        planned.set("release", key.clear_sign(&lines, at.unix_timestamp().try_into().unwrap_or_default()));
        planned.set("package_key", key.public());
        Ok(())
    }

    async fn delete(&self, _: &Provider, _: &mut Change) -> Result<()> {
        Ok(())
    }
}

/// Ordered by the names of their files.
fn read_all(directory: &Path) -> std::result::Result<Vec<Package>, String> {
    let advice = format!("copy the .deb files there that `make packages` builds. {TO_DESTROY}");
    let listed = directory.read_dir().and_then(Iterator::collect::<std::io::Result<Vec<_>>>);
    let listed = listed.map_err(|error| format!("cannot read {}: {error}; {advice}", directory.display()))?;
    let names = listed.iter().filter_map(|entry| entry.file_name().into_string().ok());
    let names =
        BTreeSet::from_iter(names.filter(|name| name.starts_with("rhumb_") && name.ends_with(".deb")));
    if names.is_empty() {
        return Err(format!("{} has no file rhumb_VERSION_ARCH.deb; {advice}", directory.display()));
    }
    let read = |name: String| {
        let path = directory.join(&name);
        Package::read(&path, name).map_err(|why| format!("cannot use {}: {why}", path.display()))
    };
    names.into_iter().map(read).collect()
}

impl Package {
    fn read(path: &Path, file: String) -> std::result::Result<Self, String> {
        let bytes = std::fs::read(path).map_err(|error| error.to_string())?;
        let control = deb::control(&bytes)?;
        let [name, version, architecture] =
            ["Package", "Version", "Architecture"].map(|name| deb::field(&control, name).unwrap_or_default());
        if file != format!("{name}_{version}_{architecture}.deb") {
            return Err(format!(
                "it contains {name} {version} for {architecture}, which is not what its name says"
            ));
        }
        let sha256 = sha256(&bytes);
        let entry = format!("{control}\nFilename: {file}\nSize: {}\nSHA256: {sha256}\n\n", bytes.len());
        Ok(Self { file, version: version.to_owned(), sha256, entry })
    }
}

fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest(&SHA256, bytes).as_ref())
}
