//! The file or export of `rhumb rollout start --eval`.

use crate::commands::ClusterOptions;
use anyhow::Context;
use operator::Cluster;
use operator::model::upload::Local;
use std::collections::BTreeMap;
use std::path::Path;
use tempfile::TempDir;
use terminal::say;
use types::ModelName;
use types::intent::{Evaluation, ExportName, ModelFile};
use weights::Digests;

/// A copy of the file in UTF-8, whatever encoding it was saved in.
pub struct Cases {
    directory: TempDir,
    evaluation: Evaluation,
}

/// Only a file has cases to upload. Those of an export stay in its store.
pub(super) async fn open(
    source: &Path,
    at: &ClusterOptions,
) -> anyhow::Result<(Option<Evaluation>, Option<Cases>)> {
    let Some(name) = source.to_str().filter(|text| text.starts_with(ExportName::SCHEME)) else {
        let cases = Cases::read(source)?;
        return Ok((Some(cases.evaluation.clone()), Some(cases)));
    };
    let export = operator::transcript::export(&at.connect().await?, &name.parse()?).await?;
    if u64::from(export.cases) < export.chats {
        say!("note: the evaluation takes the first {} of its {} chats", export.cases, export.chats);
    }
    Ok((
        Some(Evaluation {
            file: export.cases_file,
            cases: export.cases,
            edge: None,
            export: Some(export.name),
        }),
        None,
    ))
}

impl Cases {
    fn read(path: &Path) -> anyhow::Result<Self> {
        let read = || {
            let text = disk::files::read_text(path, Evaluation::BYTES_MAX)?;
            let (cases, directory) = (rollout::cases::parse(&text)?.len() as u32, tempfile::tempdir()?);
            let copy = directory.path().join(NAME);
            std::fs::write(&copy, &text)?;
            let file = ModelFile { bytes: text.len() as u64, digest: Digests::below(None).digest(&copy)? };
            anyhow::Ok(Self { directory, evaluation: Evaluation { file, cases, edge: None, export: None } })
        };
        read().with_context(|| format!("cannot read the cases in {}", path.display()))
    }

    pub(super) async fn upload(&self, cluster: &Cluster, model: &ModelName) -> anyhow::Result<()> {
        let files = BTreeMap::from([(NAME.to_owned(), self.evaluation.file)]);
        let local = Local { model, directory: self.directory.path(), files: &files };
        if let Some(error) = local.upload(cluster, &|_, _| {}).await.context("cannot upload the cases")? {
            say!("note: only one voter has the cases: {error}");
        }
        if self.evaluation.cases < TELLING_MIN {
            say!("note: with fewer than {TELLING_MIN} cases, only a version that is far worse fails");
        }
        Ok(())
    }
}

const NAME: &str = "cases.jsonl";
/// These show a loss of ten points in nine runs of ten.
const TELLING_MIN: u32 = 200;
