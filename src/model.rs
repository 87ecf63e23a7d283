//! Finds the model that a command names, a directory or a name on Hugging Face, and shows the download.

use anyhow::Context;
use models::download::Download;
use models::{Found, Settings, Source};
use std::path::Path;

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
