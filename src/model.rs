//! Finds the model that a command names, a directory or a name on Hugging Face, and shows the download.

use anyhow::Context;
use engine::manifest::Quantization;
use models::download::Download;
use models::{Found, Settings, Source};
use std::path::Path;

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

/// Shows the progress of a download.
pub async fn find(text: &Path) -> anyhow::Result<Found> {
    find_source(&Source::parse(text)?).await
}

pub async fn find_source(source: &Source) -> anyhow::Result<Found> {
    let mut shown = Download::on_stderr();
    let found = models::find(source, &Settings::from_environment(), &mut |progress| {
        shown.show(progress);
    })
    .await;
    shown.end();
    found.with_context(|| format!("cannot use the model {source}"))
}
