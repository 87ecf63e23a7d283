//! Finds the model that a command names, a directory or a name on Hugging Face, and shows the download.

use anyhow::Context;
use engine::manifest::Quantization;
use models::download::Download;
use models::{Found, Settings, Source, Wanted};
use types::intent::VersionSettings;

/// The values of `--quantize`.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum Quantize {
    Int8,
}

impl From<Quantize> for Quantization {
    fn from(Quantize::Int8: Quantize) -> Self {
        Self::Int8
    }
}

/// The options that adapt a model to its use. Each makes the same files another version.
#[derive(Debug, Clone, clap::Args)]
#[group(id = "settings", multiple = true)]
pub struct SettingOptions {
    /// Most tokens of a prompt and its response, or of one input; a shorter context needs less memory [default: the
    /// model's own]
    #[arg(long, value_name = "N")]
    context_length: Option<u32>,
    /// Drop the end of a text that is too long to embed, rank or classify, unless its request says otherwise
    #[arg(long)]
    truncate: bool,
    /// Value for requests that leave a field out: temperature, top_p, top_k, min_p, repetition_penalty or prompt_name;
    /// can be repeated [default: as the model's files say]
    #[arg(long = "default", value_name = "FIELD=VALUE", value_parser = name_and_value)]
    defaults: Vec<(String, String)>,
}

impl From<SettingOptions> for VersionSettings {
    fn from(SettingOptions { context_length, truncate, defaults }: SettingOptions) -> Self {
        Self { context_length, truncate, defaults: defaults.into_iter().collect() }
    }
}

pub fn name_and_value(text: &str) -> anyhow::Result<(String, String)> {
    let (name, value) = text.split_once('=').context("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Shows the progress of a download.
pub async fn find(source: &Source, wanted: Wanted) -> anyhow::Result<Found> {
    let mut shown = Download::on_stderr();
    let found = models::find(source, wanted, &Settings::from_environment(), &mut |progress| {
        shown.show(progress);
    })
    .await;
    shown.end();
    found.with_context(|| format!("cannot use the model {source}"))
}
