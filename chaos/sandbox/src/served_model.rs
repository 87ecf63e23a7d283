//! The models that a sandbox serves: the built-in one or that of `--model`, and those of `--also`.
//!
//! They are saved in the data directory, so that the next start serves the same and other commands know their names.

use crate::layout::ENGINES_PER_REGION;
use crate::paths::Paths;
use crate::seed::{guard, search};
use crate::task::{Offer, Task};
use anyhow::Context;
use clap::{Args, ValueEnum};
use engine::manifest::{self, Manifest, Quantization};
use engine::model::head::Head;
use models::{Found, Progress, Settings, Source, Wanted, built_in};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use terminal::failure::WrongUsage;
use types::intent::{Version, VersionSettings};
use types::{ModelName, ModelVersion};

/// The options of `rhumb up` that choose models.
#[derive(Debug, Args)]
pub struct Choice {
    /// The model to serve: a directory, or a name on Hugging Face such as HuggingFaceTB/SmolLM2-135M-Instruct;
    /// rhumb-house is built in [default: the model of the last start, or rhumb-house]
    #[arg(long, value_name = "MODEL")]
    model: Option<PathBuf>,
    /// Shorten the context of `--model` to this many tokens, which needs less memory [default: the model's own]
    #[arg(long, value_name = "N", requires = "model")]
    context_length: Option<u32>,
    /// Another model to serve, such as an embedder, a reranker or a classifier, with one engine in each region; can be
    /// repeated, and `none` removes them [default: those of the last start]
    #[arg(long, value_name = "MODEL")]
    also: Vec<PathBuf>,
    /// Serve unitary/toxic-bert too (440 MB), and block the prompts and responses in which it finds English insults or
    /// threats; stays until `--also` leaves that model out
    #[arg(long)]
    guard: bool,
    /// Serve all-MiniLM-L6-v2 too (90 MB), let the sandbox's tenant have vector stores, and index Rhumb's manual in one
    #[arg(long)]
    pub search: bool,
    /// Round the weights of all these models when loading them: half the memory, and faster [default: the value of the
    /// last start, or none]
    #[arg(long, value_name = "TYPE")]
    quantize: Option<Quantize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Quantize {
    Int8,
    None,
}

#[derive(Debug, Clone)]
pub struct Served {
    /// The model of `--model` comes first.
    pub models: Vec<ServedModel>,
    /// The models of earlier starts that are to be served no longer.
    pub retired: Vec<ModelName>,
    /// The model of `--guard`.
    pub guard: Option<ModelName>,
    /// The model of `--search`.
    pub embedder: Option<ModelName>,
}

/// A model on disk.
#[derive(Debug, Clone)]
pub struct ServedModel {
    pub version: Version,
    /// The same files with each quantization, also as earlier releases read them. Any of these may be deployed.
    pub variants: Vec<ModelVersion>,
    pub task: Task,
    pub engines_per_region: u16,
    /// None = the engine's default.
    pub kv_tokens: Option<u64>,
    /// It was asked for, which overrides the choices of operators.
    pub is_requested: bool,
}

/// The file `model.json`, which says which models a sandbox serves. Without it, it serves the built-in model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ModelsFile {
    #[serde(flatten)]
    model: Named,
    /// The models of `--model` before it was last given. Kept until the cluster serves the new one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replaces: Vec<ModelName>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    also: Vec<Named>,
    /// The same for `--also`, with the new models too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    also_replaces: Vec<ModelName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    quantize: Option<Quantization>,
    /// Of the first model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    context_length: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Named {
    name: ModelName,
    /// In the form of `--model`, with the exact revision.
    source: String,
}

impl ServedModel {
    pub fn name(&self) -> &ModelName {
        &self.version.model
    }

    pub fn offer(&self) -> Offer {
        Offer { name: self.name().clone(), task: self.task }
    }
}

/// Finds the models that are asked for, or the last ones, and downloads them if needed.
pub async fn find(
    paths: &Paths,
    choice: &Choice,
    on_progress: &mut dyn FnMut(Progress),
) -> anyhow::Result<Served> {
    let before = kept(paths)?;
    let mut kept = before.clone();
    if let Some(quantize) = choice.quantize {
        kept.quantize = (quantize == Quantize::Int8).then_some(Quantization::Int8);
    }
    if choice.model.is_some() {
        kept.context_length = choice.context_length;
    }
    let text = choice.model.as_deref().unwrap_or(Path::new(&before.model.source));
    let hint = format!("use the built-in one with `--model {}`", built_in::NAME);
    let (first, named) =
        find_one(paths, (text, &hint), kept.quantize, kept.context_length, on_progress).await?;
    if choice.model.is_some() || choice.quantize.is_some() {
        kept.replaces.push(before.model.name.clone());
        kept.replaces.dedup();
        kept.model = named;
    }
    let is_requested = !kept.replaces.is_empty();
    let mut models = vec![ServedModel { is_requested, engines_per_region: ENGINES_PER_REGION, ..first }];

    kept.also.clear();
    let mut texts = others(choice, &before, &kept.model.name)?;
    let of_options = [(choice.search, search::MODEL), (choice.guard, guard::MODEL)];
    for (_, model) in of_options.iter().filter(|(is_wanted, _)| *is_wanted) {
        texts.retain(|text| text.to_string_lossy().split('@').next() != Some(model));
        texts.push(Path::new(model));
    }
    for text in texts {
        let hint = "name the other models with `--also`, or remove them with `--also none`";
        let (model, named) = find_one(paths, (text, hint), kept.quantize, None, on_progress).await?;
        let is_same = |it: &&ServedModel| it.name() == model.name() || it.variants == model.variants;
        if let Some(same) = models.iter().find(is_same) {
            let (text, same) = (text.display(), same.name());
            return Err(WrongUsage(format!("`--also {text}` has the name or the files of {same}")).into());
        }
        kept.also.push(named);
        models.push(model);
    }
    let mut last_first = kept.also.iter().rev().map(|it| it.name.clone());
    let guard = choice.guard.then(|| last_first.next()).flatten();
    let embedder = choice.search.then(|| last_first.next()).flatten();
    kept.also_replaces.extend(guard.iter().chain(&embedder).cloned());
    if !choice.also.is_empty() || choice.quantize.is_some() {
        kept.also_replaces.extend(before.also.iter().chain(&kept.also).map(|it| it.name.clone()));
        kept.also_replaces.sort();
        kept.also_replaces.dedup();
    }
    models[1..].iter_mut().for_each(|it| it.is_requested = kept.also_replaces.contains(it.name()));
    if kept != before {
        keep(paths, &kept)?;
    }
    let replaced = BTreeSet::from_iter(kept.replaces.into_iter().chain(kept.also_replaces));
    let retired = replaced.into_iter().filter(|name| models.iter().all(|it| it.name() != name)).collect();
    Ok(Served { models, retired, guard, embedder })
}

/// After the cluster serves the models, only operators change them.
pub fn settle(paths: &Paths) -> anyhow::Result<()> {
    let kept = kept(paths)?;
    let settled = ModelsFile { replaces: Vec::new(), also_replaces: Vec::new(), ..kept.clone() };
    if settled == kept { Ok(()) } else { keep(paths, &settled) }
}

/// The name of the first model in the API.
pub fn name(paths: &Paths) -> anyhow::Result<ModelName> {
    Ok(kept(paths)?.model.name)
}

/// The models besides `first`, in the form of `--also`.
fn others<'a>(
    choice: &'a Choice,
    before: &'a ModelsFile,
    first: &ModelName,
) -> Result<Vec<&'a Path>, WrongUsage> {
    let is_none = |text: &PathBuf| text == Path::new("none");
    match &choice.also[..] {
        [] => Ok(before.also.iter().filter(|it| it.name != *first).map(|it| Path::new(&it.source)).collect()),
        [only] if is_none(only) => Ok(Vec::new()),
        all if all.iter().any(is_none) => {
            Err(WrongUsage("`--also none` must be the only `--also`".to_owned()))
        }
        all if all.len() > ALSO_MAX => Err(WrongUsage(format!("`--also` takes at most {ALSO_MAX} models"))),
        all => Ok(all.iter().map(PathBuf::as_path).collect()),
    }
}

/// `hint` says what to do if it cannot be served.
async fn find_one(
    paths: &Paths,
    (text, hint): (&Path, &str),
    quantize: Option<Quantization>,
    context_length: Option<u32>,
    on_progress: &mut dyn FnMut(Progress),
) -> anyhow::Result<(ServedModel, Named)> {
    let (dir, manifest, named, bounds_cache) = if text == Path::new(built_in::NAME) && !text.is_dir() {
        let dir = built_in::keep(&paths.models())?.dir;
        let manifest = manifest::read(&dir)?;
        (dir, manifest, house(), false)
    } else {
        let source = Source::parse(text)?;
        let before = kept(paths)?;
        let is_kept = before.also.iter().chain([&before.model]).any(|it| it.source == source.to_string());
        let wanted = if is_kept { Wanted::Kept } else { Wanted::Current };
        let found = models::find(&source, wanted, &Settings::from_environment(), on_progress).await;
        let Found { directory, manifest, name, pinned } =
            found.with_context(|| format!("cannot serve the model {source}; {hint}"))?;
        let chats = manifest.chats();
        (directory, manifest, Named { name, source: pinned.to_string() }, chats)
    };
    let context_length = context_length.filter(|tokens| *tokens as usize != manifest.context_length);
    let settings = VersionSettings { context_length, ..VersionSettings::default() };
    let manifest = manifest.with_settings(&dir, &settings)?;
    let version = manifest.clone().quantized(quantize).version();
    let source = format!("file://{}", dir.display());
    let mut variants = Vec::new();
    for reading in [manifest.clone()].into_iter().chain(models::directory::earlier(&dir, &manifest)) {
        variants.extend(
            [None, Some(Quantization::Int8)].map(|quantize| reading.clone().quantized(quantize).version()),
        );
    }
    let name = quantize.map(|Quantization::Int8| operator::model::int8_name(version));
    let model = ServedModel {
        version: Version { name, settings, ..Version::new(version, named.name.clone(), source) },
        variants,
        task: Task::from_head(Head::from_version(&dir, &manifest)?.as_ref()),
        engines_per_region: 1,
        kv_tokens: bounds_cache.then(|| kv_tokens(&manifest)),
        is_requested: false,
    };
    Ok((model, named))
}

fn kept(paths: &Paths) -> anyhow::Result<ModelsFile> {
    let kept = crate::read_json(&paths.model(), "remove it and choose a model with `--model`")?;
    let (replaces, also, also_replaces, quantize, context_length) = Default::default();
    Ok(kept.unwrap_or(ModelsFile { model: house(), replaces, also, also_replaces, quantize, context_length }))
}

fn keep(paths: &Paths, kept: &ModelsFile) -> anyhow::Result<()> {
    crate::write::write_text(&paths.model(), &serde_json::to_string(kept)?)
}

fn house() -> Named {
    let name = built_in::NAME.parse().expect("the name fits its pattern");
    Named { name, source: built_in::NAME.to_owned() }
}

/// A full context per slot would take gigabytes for each engine, and all engines share one machine.
fn kv_tokens(manifest: &Manifest) -> u64 {
    (manifest.context_length as u64).max(KV_TOKENS_MIN)
}

const KV_TOKENS_MIN: u64 = 8192;
/// An embedder, a reranker, a classifier and a second chat. Each is a process in each region.
const ALSO_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Command, FromArgMatches};

    /// The models, with `!` if they are requested and with the names of their versions; then those that are retired.
    async fn found(paths: &Paths, options: &str) -> anyhow::Result<String> {
        let words = options.replace("./", &format!("{}/", paths.data().display()));
        let command = Choice::augment_args(Command::new("up").no_binary_name(true));
        let choice = Choice::from_arg_matches(&command.try_get_matches_from(words.split_whitespace())?)?;
        let Served { models, retired, .. } = find(paths, &choice, &mut |_| ()).await?;
        let shown = |it: &ServedModel| {
            let int8 = it.version.name.as_ref().map_or("", |name| &name.as_str()[..4]);
            format!("{}{}{int8}", it.name(), if it.is_requested { "!" } else { "" })
        };
        let retired = retired.iter().map(|name| format!("-{name}"));
        Ok(Vec::from_iter(models.iter().map(shown).chain(retired)).join(" "))
    }

    /// A data directory with the models `a` and `b`.
    fn data() -> (tempfile::TempDir, Paths) {
        let data = tempfile::tempdir().unwrap();
        let built_in = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../engine/model/house"));
        for (model, padding) in [("a", ""), ("b", " ")] {
            let dir = data.path().join(model);
            std::fs::create_dir(&dir).unwrap();
            for name in ["tokenizer.json", "tokenizer_config.json", "model.safetensors"] {
                std::fs::copy(built_in.join(name), dir.join(name)).unwrap();
            }
            let config = std::fs::read_to_string(built_in.join("config.json")).unwrap();
            std::fs::write(dir.join("config.json"), config + padding).unwrap();
        }
        let paths = Paths::below(data.path().to_owned());
        (data, paths)
    }

    #[tokio::test]
    async fn a_model_is_served_until_another_one_is_requested() {
        let (_data, paths) = data();
        assert_eq!(found(&paths, "").await.unwrap(), "rhumb-house");
        assert_eq!(found(&paths, "--model ./a").await.unwrap(), "a! -rhumb-house");
        // That start may have ended before the cluster knew of it.
        assert_eq!(found(&paths, "").await.unwrap(), "a! -rhumb-house");
        settle(&paths).unwrap();
        assert_eq!(found(&paths, "").await.unwrap(), "a");
        assert!(found(&paths, "--model /nowhere").await.is_err());
        assert_eq!(name(&paths).unwrap().as_str(), "a", "what cannot be served changes nothing");
        assert_eq!(found(&paths, "--model rhumb-house").await.unwrap(), "rhumb-house! -a");
    }

    #[tokio::test]
    async fn a_shorter_context_stays_until_the_model_is_given_again() {
        let (_data, paths) = data();
        for (options, expected) in [
            ("--model rhumb-house --context-length 64", Some(64)),
            ("", Some(64)),
            ("--model rhumb-house", None),
        ] {
            found(&paths, options).await.unwrap();
            assert_eq!(kept(&paths).unwrap().context_length, expected, "{options}");
        }
        assert!(found(&paths, "--model rhumb-house --context-length 9999").await.is_err());
    }

    #[tokio::test]
    async fn other_models_and_the_quantization_stay_until_they_are_removed() {
        let (_data, paths) = data();
        // As the releases without `--also` write it.
        let earlier = r#"{"name":"rhumb-house","source":"rhumb-house","replaces":["x"]}"#;
        std::fs::write(paths.model(), earlier).unwrap();
        for (options, expected) in [
            ("--also ./a", "rhumb-house! a! -x"),
            ("", "rhumb-house a"),
            ("--quantize int8", "rhumb-house!int8 a!int8"),
            ("--also ./b", "rhumb-houseint8 b!int8 -a"),
            ("--quantize none --also ./a --also ./b", "rhumb-house! a! b!"),
            ("--model ./a", "a! b -rhumb-house"),
            ("--also none", "a -b"),
            ("", "a"),
        ] {
            assert_eq!(found(&paths, options).await.unwrap(), expected, "{options}");
            settle(&paths).unwrap();
        }
        for (options, problem) in [
            ("--also ./a", "the name or the files of a"),
            ("--also ./b --also none", "must be the only"),
            ("--also ./nowhere", "nowhere"),
            (&"--also ./b ".repeat(ALSO_MAX + 1), "at most 4"),
        ] {
            let error = format!("{:#}", found(&paths, options).await.unwrap_err());
            assert!(error.contains(problem), "{error}");
        }
        assert_eq!(found(&paths, "").await.unwrap(), "a");
    }
}
