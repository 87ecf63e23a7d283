//! `rhumb model add`: describes a version, uploads its files if they are on this machine, and registers it.

use super::TimeoutOptions;
use super::files::{self, BuiltIn, Files, Place};
use crate::commands::{ClusterOptions, change};
use crate::model::{Quantize, SettingOptions, name_and_value};
use anyhow::{Context, ensure};
use clap::Args;
use models::download::Download;
use operator::Cluster;
use operator::model::upload::Local;
use operator::model::{self, NewVersion};
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use terminal::failure::WrongUsage;
use terminal::say;
use types::intent::{Version, VersionEngine, VersionSettings};
use types::{ClusterVersion, Engine, EngineRelease, ModelName, VersionName};

#[derive(Debug, Args)]
#[command(mut_group("settings", |group| group.requires("source").conflicts_with("engine")))]
pub struct Add {
    /// Name of the model in the API
    model: ModelName,
    /// A directory or a .gguf file, OWNER/NAME[@REVISION] on Hugging Face, or a URL in s3://, gs:// or az://
    #[arg(required_unless_present_any = ["name", "engine", "from"])]
    source: Option<PathBuf>,
    /// Name of the version, such as v2; commands take it in place of the digest
    #[arg(long)]
    name: Option<VersionName>,
    /// vllm, sglang or llama.cpp; with a release, nodes run that entry of their `commands` [default: the built-in engine]
    #[arg(long, value_name = "ENGINE[@RELEASE]", value_parser = program)]
    engine: Option<(Engine, Option<EngineRelease>)>,
    /// Have the built-in engine round the weights when it loads them: half the memory, and faster. Without `--name`,
    /// the name of the version begins with int8
    #[arg(long, requires = "source", conflicts_with = "engine", value_name = "TYPE")]
    quantize: Option<Quantize>,
    #[command(flatten)]
    settings: SettingOptions,
    /// GPUs of a replica on each of its nodes [default: as the deployment says]
    #[arg(long, requires = "engine", value_name = "N")]
    gpus: Option<u16>,
    /// Variable for the engine; can be repeated
    #[arg(long, requires = "engine", value_name = "NAME=VALUE", value_parser = name_and_value)]
    env: Vec<(String, String)>,
    /// The Kubernetes workload or Auto Scaling group that runs this version
    #[arg(long, requires = "engine", value_name = "NAME")]
    target: Option<String>,
    /// Only the files that match, such as '*Q4_K_M*'; can be repeated
    #[arg(long, requires = "engine", requires = "source", value_name = "GLOB")]
    include: Vec<String>,
    /// Copy nothing: each node has the files under the same path
    #[arg(long, requires = "source")]
    in_place: bool,
    /// Take the files of this version, for another engine or other arguments
    #[arg(long = "files-of", alias = "from", requires = "engine", value_name = "VERSION")]
    #[arg(conflicts_with_all = ["source", "include", "in_place"])]
    from: Option<String>,
    #[command(flatten)]
    timeouts: TimeoutOptions,
    #[command(flatten)]
    at: ClusterOptions,
    /// The engine's own arguments; {files} stands for the directory with the files
    #[arg(last = true, requires = "engine", value_name = "ARGS")]
    args: Vec<String>,
}

impl Add {
    pub async fn run(self) -> anyhow::Result<()> {
        let place = self.source.as_deref().map(Place::parse).transpose()?;
        let (cluster, new, local) = match (self.engine(), place, &self.name) {
            (Some(engine), place, _) => self.stock(engine, place).await?,
            (None, Some(place), _) => self.built_in(place).await?,
            (None, None, name) => {
                let name = name.as_ref().context("give a source, `--engine` or `--name`")?;
                let new = self.version(Version::digest_of_name(&self.model, name), Files::default());
                (self.at.connect().await?, new, None)
            }
        };
        let Self { model, timeouts, at, .. } = self;
        let timeouts = timeouts.into();
        let mut plan = model::plan_add(&cluster, &new, timeouts).await?;
        if let Some(directory) = local {
            // Before gigabytes are sent.
            cluster.check(&plan).await?;
            upload(&cluster, &new, &directory).await?;
            plan = model::plan_add(&cluster, &new, timeouts).await?;
        }
        let version = new.version;
        let called = new.name.as_ref().map_or_else(|| version.to_string(), ToString::to_string);
        // Needs no confirmation: a version never changes, and new timeouts harm nobody.
        change::warn_of_engines(&plan);
        match change::approved(|| cluster.commit(&plan)).await? {
            None => say!("nothing to do: version/{version} of {model} is already registered"),
            Some(revision) => say!(
                "{plan}\nadded at revision {revision}; deploy it with `rhumb deployment set {model} --version {called}`"
            ),
        }
        at.output.print(&new, || format!("{version}\n"))
    }

    /// Each returns the cluster, the version, and the directory to upload.
    async fn built_in(&self, place: Place) -> anyhow::Result<(Cluster, NewVersion, Option<PathBuf>)> {
        self.allow_in_place(!place.is_bucket())?;
        // An engine would also reject bad files, but only after they are deployed.
        let BuiltIn { mut manifest, settings, mut files, earlier } =
            files::built_in_version(place, self.settings.clone().into()).await?;
        let cluster = self.at.connect().await?;
        let current = operator::cluster_version::current(&cluster).await?;
        if let Err(needs) = current.require(ClusterVersion::ADAPTS_MODELS) {
            if settings != VersionSettings::default() {
                return Err(
                    operator::Error::NeedsUpgrade(format!("`{}` {needs}", settings.options()[0])).into()
                );
            }
            // Agents of an earlier release could not start the other one.
            if let Some(earlier) = earlier {
                say!(
                    "warning: this version ignores the modules, prompts or sampling defaults of its files; following them {needs}"
                );
                (manifest, files.files) = earlier;
            }
        }
        let version = manifest.quantized(self.quantize.map(Into::into)).version();
        if self.in_place || !files.source.is_empty() && current < ClusterVersion::ROLLS_OUT {
            files = Files { source: files.source, ..Files::default() };
        }
        let local = files.local.take();
        let mut new = NewVersion { settings, ..self.version(version, files) };
        if self.quantize.is_some() && new.name.is_none() {
            let known = model::version(&cluster, &self.model, &version.to_string()).await;
            new.name = known.ok().and_then(|it| it.name).or_else(|| Some(model::int8_name(version)));
        }
        Ok((cluster, new, local))
    }

    async fn stock(
        &self,
        engine: VersionEngine,
        place: Option<Place>,
    ) -> anyhow::Result<(Cluster, NewVersion, Option<PathBuf>)> {
        self.allow_in_place(place.as_ref().is_some_and(Place::is_local))?;
        let cluster = self.at.connect().await?;
        let required = operator::cluster_version::current(&cluster).await?.require(ClusterVersion::ROLLS_OUT);
        required.map_err(|needs| operator::Error::NeedsUpgrade(format!("`--engine` {needs}")))?;
        let mut files = match (place, &self.from) {
            (Some(place), _) => files::stock_version(place, &engine, &self.include, self.in_place).await?,
            (None, Some(from)) => {
                let Version { source, origin, files, engine: theirs, .. } =
                    model::version(&cluster, &self.model, from).await?;
                let is_lost = |theirs: &VersionEngine| {
                    theirs.args.iter().any(|arg| !engine.args.contains(arg))
                        || theirs.env.keys().any(|name| !engine.env.contains_key(name))
                };
                if let Some(theirs) = theirs.filter(is_lost) {
                    let [theirs, own] = [&theirs, &engine].map(super::command_line);
                    say!(
                        "note: `--files-of` takes only the files. {from} runs `{theirs}`, and the new version `{own}`"
                    );
                }
                ensure!(
                    !files.is_empty(),
                    "version {from} does not list its files; give their source instead"
                );
                weights::arguments::complete(engine.kind, &engine.args, &files, "")
                    .with_context(|| format!("cannot use the files of version {from}"))?;
                Files {
                    source: if origin.is_some() { String::new() } else { source },
                    origin,
                    files,
                    local: None,
                }
            }
            (None, None) if engine.args.iter().any(|arg| arg.contains(weights::arguments::FILES)) => {
                return Err(WrongUsage("{files} needs a source or `--files-of`".to_owned()).into());
            }
            (None, None) => Files::default(),
        };
        let (version, local) = (Version::digest_of(&self.model, &files.files, &engine), files.local.take());
        Ok((cluster, NewVersion { engine: Some(engine), ..self.version(version, files) }, local))
    }

    fn allow_in_place(&self, is_possible: bool) -> Result<(), WrongUsage> {
        if self.in_place && !is_possible {
            return Err(WrongUsage("`--in-place` needs a directory or a file as the source".to_owned()));
        }
        Ok(())
    }

    fn engine(&self) -> Option<VersionEngine> {
        let ((kind, release), env) = (self.engine.clone()?, self.env.iter().cloned().collect());
        Some(VersionEngine {
            kind,
            release,
            args: self.args.clone(),
            env,
            gpus: self.gpus,
            target: self.target.clone(),
        })
    }

    fn version(
        &self,
        version: types::ModelVersion,
        Files { source, origin, files, .. }: Files,
    ) -> NewVersion {
        NewVersion {
            model: self.model.clone(),
            version,
            source,
            name: self.name.clone(),
            origin,
            engine: None,
            settings: VersionSettings::default(),
            files,
        }
    }
}

async fn upload(cluster: &Cluster, new: &NewVersion, directory: &Path) -> anyhow::Result<()> {
    let (local, shown) =
        (Local { model: &new.model, directory, files: &new.files }, Download::doing("uploading"));
    let shown = RefCell::new(shown);
    let uploaded = local.upload(cluster, &|done, total| shown.borrow_mut().bytes(done, total)).await;
    shown.into_inner().end();
    if let Some(why) =
        uploaded.context("cannot upload the files (`--in-place` and buckets need no upload)")?
    {
        say!("warning: only one voter has the files ({why}); run the command again to send them to another");
    }
    Ok(())
}

fn program(text: &str) -> anyhow::Result<(Engine, Option<EngineRelease>)> {
    let (kind, release) = text.split_once('@').map_or((text, None), |(kind, release)| (kind, Some(release)));
    Ok((kind.parse()?, release.map(str::parse).transpose()?))
}
