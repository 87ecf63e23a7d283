//! `rhumb transcript`: the chats that are kept of a tenant, and their exports.

use crate::commands::{ClusterOptions, change, store};
use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use operator::transcript::{self, BegunExport, ExportReader};
use operator::{Cluster, moment};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;
use terminal::confirm::confirm;
use terminal::table::{printable, table};
use terminal::{duration, say};
use types::admin::transcripts::{
    Export, ExportState, LeftOut, NewExport, StoredTranscripts, TenantTranscripts,
};
use types::intent::{ExportName, Person, Transcripts};
use types::{ModelName, RegionName, SubjectId, TenantName, UnixMs, UserId};

#[derive(Debug, Subcommand)]
pub enum Transcript {
    /// List how much a tenant has in each store, and its exports
    List {
        /// Name of the tenant
        #[arg(long, value_name = "NAME")]
        tenant: TenantName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Write a tenant's chats to its store as JSON Lines, and print the name of that export
    ///
    /// TRL reads the export, and so does `rhumb rollout start --eval`. Only admins may export, and the audit log says who did.
    Export(Box<NewExportOptions>),
    /// Copy an export to this machine, where its tenant's regions and erasures no longer apply
    Download {
        /// Name of the export
        export: ExportName,
        /// The file to write
        #[arg(long, value_name = "FILE")]
        local_copy: PathBuf,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Remove an export; its transcripts stay
    Remove {
        /// Name of the export
        export: ExportName,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Erase the transcripts of a tenant or of one person, with the exports that have them and the jobs on those
    Erase {
        /// Name of the tenant
        #[arg(long, value_name = "NAME")]
        tenant: TenantName,
        /// Only those of this subject of tokens, as `rhumb issuer test` shows it
        #[arg(long, value_name = "ID")]
        subject: Option<SubjectId>,
        /// Only those of requests with this `user`
        #[arg(long, value_name = "NAME", conflicts_with = "subject")]
        user: Option<String>,
        /// The same, by the id that `rhumb usage` shows for that user
        #[arg(long, value_name = "ID", conflicts_with_all = ["subject", "user"])]
        user_id: Option<UserId>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

#[derive(Debug, Args)]
pub struct NewExportOptions {
    /// Name of the tenant
    #[arg(long, value_name = "NAME")]
    tenant: TenantName,
    /// Only the chats that this model has served
    #[arg(long, value_name = "NAME")]
    model: Option<ModelName>,
    /// Start: a time ago, such as 7d; or a day or hour (UTC), such as 2026-11-20 or 2026-11-20T15
    #[arg(long, value_name = "TIME|DAY", value_parser = point_in_time)]
    since: Option<UnixMs>,
    /// End, in the same forms
    #[arg(long, value_name = "TIME|DAY", value_parser = point_in_time)]
    until: Option<UnixMs>,
    /// Also export responses that were cut off by max_tokens
    #[arg(long)]
    truncated: bool,
    /// The region whose store gets it, and in which a job on it runs [default: the one with most of the transcripts]
    #[arg(long, value_name = "NAME")]
    region: Option<RegionName>,
    /// Also copy it to this file, where the tenant's regions and erasures no longer apply
    #[arg(long, value_name = "FILE")]
    local_copy: Option<PathBuf>,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Transcript {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { tenant, at } => {
                let found = transcript::list(&at.connect().await?, &tenant).await?;
                found.problems.iter().for_each(|problem| say!("warning: {}", printable(problem)));
                at.output.print(&found, || render(&found))
            }
            Self::Export(options) => options.run().await,
            Self::Download { export, local_copy, at } => {
                let cluster = at.connect().await?;
                let export = transcript::export(&cluster, &export).await?;
                download(&cluster, &export.name, &local_copy).await?;
                at.output.print(&export, String::new)
            }
            Self::Remove { export, yes, at } => {
                let cluster = at.connect().await?;
                let export = transcript::export(&cluster, &export).await?;
                if !confirm(&format!("Remove this export of {} chats?", export.chats), yes)? {
                    return Ok(());
                }
                transcript::remove_export(&cluster, &export.name).await?;
                say!("removed {}", export.name);
                at.output.print(&export, String::new)
            }
            Self::Erase { tenant, subject, user, user_id, yes, at } => {
                let user = user.map(|name| UserId::from_name(&tenant, name.as_bytes())).or(user_id);
                let person = subject.map(Person::Subject).or(user.map(Person::User));
                let cluster = at.connect().await?;
                let plan = transcript::plan_erase(&cluster, &tenant, person).await?;
                store::order(&at, &cluster, &plan, "Erase them?", yes).await
            }
        }
    }
}

impl NewExportOptions {
    async fn run(self) -> anyhow::Result<()> {
        let Self { tenant, model, since, until, truncated, region, local_copy, at } = self;
        let cluster = at.connect().await?;
        let wanted = NewExport { tenant, model, from_unix_ms: since, to_unix_ms: until, truncated, region };
        let BegunExport { name, unflushed_edges } =
            change::approved(|| transcript::begin_export(&cluster, &wanted)).await?;
        for edge in unflushed_edges {
            say!("warning: the export lacks any chats that edge {edge} has not written yet");
        }
        let export = loop {
            match transcript::export_state(&cluster, &name).await? {
                ExportState::Running => tokio::time::sleep(POLL_EVERY).await,
                ExportState::Done(export) => break export,
                ExportState::Failed(why) => bail!("cannot export: {}", printable(&why)),
            }
        };
        announce(&export);
        if let Some(file) = local_copy {
            download(&cluster, &name, &file)
                .await
                .with_context(|| format!("{name} is complete, but has no local copy"))?;
        }
        at.output.print(&export, || format!("{name}\n"))
    }
}

fn announce(export: &Export) {
    let Export { name, chats, left_out: LeftOut { incomplete, truncated, unreadable }, .. } = export;
    say!(
        "exported {chats} chats to the store of {}, until {}",
        name.id.region,
        moment::shown(export.expires_unix_ms)
    );
    let left_out = [
        (incomplete, "incomplete"),
        (truncated, "cut off by max_tokens; --truncated takes those"),
        (unreadable, "unreadable"),
    ];
    for (count, why) in left_out.into_iter().filter(|(count, _)| **count > 0) {
        say!("note: left out {count} as {why}");
    }
    for region in &export.unread_regions {
        say!(
            "warning: {region} names no store, so the export lacks any transcripts on the disks of its edges"
        );
    }
}

/// The file appears only when it is complete, and only its owner can read it.
async fn download(cluster: &Cluster, name: &ExportName, path: &Path) -> anyhow::Result<()> {
    let failed = || format!("cannot write {}", path.display());
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(".".as_ref());
    let mut file = tempfile::NamedTempFile::new_in(directory).with_context(failed)?;
    let reader = tokio::sync::Mutex::new(ExportReader::new(cluster, name).await?);
    while let Some(part) = change::approved(async || reader.lock().await.next().await).await? {
        file.write_all(&part).with_context(failed)?;
    }
    file.persist(path).with_context(failed)?;
    say!("copied it to {}; no erasure reaches that file", path.display());
    Ok(())
}

fn point_in_time(text: &str) -> Result<UnixMs, String> {
    match duration::parse(text) {
        Ok(ago) => Ok(moment::ago(ago)),
        Err(_) => moment::parse_hour(text).map(|hours| UnixMs(0) + Duration::from_hours(hours.into())),
    }
}

pub(super) fn in_words(kept: Transcripts) -> String {
    format!("{} % for {}", kept.percent(), duration::shown_seconds(kept.keep_seconds))
}

fn render(TenantTranscripts { stores, exports, .. }: &TenantTranscripts) -> String {
    let of_store = |it: &StoredTranscripts| {
        let [oldest, newest] = [it.oldest_unix_ms, it.newest_unix_ms].map(moment::shown);
        [it.region.to_string(), it.objects.to_string(), it.bytes.to_string(), oldest, newest]
    };
    let of_export = |it: &Export| {
        let model = it.model.as_ref().map_or("all", ModelName::as_str).to_owned();
        [
            it.name.to_string(),
            model,
            it.chats.to_string(),
            it.bytes.to_string(),
            moment::shown(it.expires_unix_ms),
        ]
    };
    let mut text = table(["REGION", "OBJECTS", "BYTES", "OLDEST", "NEWEST"], stores.iter().map(of_store));
    if !exports.is_empty() {
        text += "\n";
        text += &table(["EXPORT", "MODEL", "CHATS", "BYTES", "EXPIRES"], exports.iter().map(of_export));
    }
    text
}

const POLL_EVERY: Duration = Duration::from_millis(200);
