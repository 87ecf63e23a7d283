//! The Secret of a release: the files of `rhumb host invite --offline`, and a file `NAME.token` for each voter and group.
//!
//! Pods write it themselves, because what Helm writes is also in its record of the release.

use crate::commands::invite::YEAR;
use crate::commands::prepared::Prepared;
use crate::host::layout::Layout;
use crate::host::step;
use crate::runtime::block_on;
use anyhow::{Context, bail};
use clap::Args;
use client::{Dialer, Operator};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Method, Request, StatusCode};
use identity::{Authority, Identity, Live, Name, Role};
use operator::invitation::{self, NewInvitation, Terms};
use operator::seed::Seed;
use operator::{Cluster, moment};
use outbound::{Server, Trust};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;
use tracing::{info, warn};
use types::access::{Grant, Invitation, Standing, Token};
use types::{HostPort, NodeName, RegionName};

#[derive(Debug, Args)]
pub struct Create {
    /// Name of the Secret, in the namespace of this pod
    name: String,
    /// Region of all hosts
    #[arg(long, value_name = "NAME")]
    region: RegionName,
    /// Number of voters
    #[arg(long, value_name = "N")]
    voters: u8,
}

impl Create {
    pub async fn run(self) -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let add = |file: &str, name: Option<NodeName>, role: Role| {
            let (uses, silent_seconds) =
                if name.is_some() { (1, None) } else { (PODS_MAX, Some(SILENT_SECONDS)) };
            let grant = Grant::Host {
                region: self.region.clone(),
                zone: invitation::ZONE.parse()?,
                name,
                roles: [role].into(),
            };
            let terms = Terms { grant, lasts: YEAR, uses, standing: Some(Standing { silent_seconds }) };
            let token = Prepared::add(dir.path(), terms)?.token.reveal();
            anyhow::Ok(fs::write(dir.path().join(format!("{file}.token")), token)?)
        };
        for voter in (0..self.voters).map(|number| format!("voter-{number}")) {
            add(&voter, Some(voter.parse()?), Role::ControlPlane)?;
        }
        add("edge", None, Role::Edge)?;
        add("agent", None, Role::RegionAgent)?;
        let secret = json!({"metadata": {"name": self.name}, "stringData": files(dir.path())?});
        match call(Method::POST, "", &secret).await? {
            StatusCode::CREATED => step("created", format!("Secret {}", self.name)),
            StatusCode::CONFLICT => {
                step("kept", format!("Secret {}, from an earlier installation", self.name));
            }
            status => bail!("Kubernetes does not create the Secret {}: {status}", self.name),
        }
        Ok(())
    }
}

/// Runs beside a voter, because that has the CA's current key. If two renew together, the tokens of either work.
pub fn keep_valid(name: &str, dir: &Path, layout: &Layout) {
    let mut pause = FIRST_PAUSE;
    loop {
        std::thread::sleep(pause);
        pause = match block_on(renew(name, dir, layout)) {
            Ok(()) => DAY,
            Err(error) => {
                warn!(secret = name, error = format!("{error:#}"), "cannot check or renew the tokens");
                DAY.min(pause * 2)
            }
        };
    }
}

/// The previous tokens stay valid until they expire, since pods see the new ones only after a while. One that was
/// withdrawn, or is for a single use, is not replaced.
async fn renew(name: &str, dir: &Path, layout: &Layout) -> anyhow::Result<()> {
    let cluster = as_admin(layout)?;
    let (known, due) = (invitation::list(&cluster).await?, moment::from_now(YEAR / 2));
    let patch =
        async |path: String, tokens: Value| match call(Method::PATCH, &path, &json!({"stringData": tokens}))
            .await?
        {
            StatusCode::OK => Ok(()),
            status => bail!("Kubernetes does not change the Secret: {status}"),
        };
    for (file, text) in files(dir)? {
        let digest = text.parse::<Token>().ok().map(|token| token.secret.digest());
        let is_due =
            |it: &&Invitation| Some(it.digest) == digest && it.standing.is_some() && it.expires_unix_ms < due;
        let Some(Invitation { grant, uses, standing, .. }) = known.iter().find(is_due).cloned() else {
            continue;
        };
        // Otherwise each attempt without this right would leave a token behind.
        patch(format!("/{name}?dryRun=All"), json!({})).await?;
        let terms = Terms { grant, lasts: YEAR, uses, standing };
        let new = NewInvitation::new(invitation::pin(&cluster)?, terms, &Seed::new()?);
        cluster.order(&new.order()).await?;
        patch(format!("/{name}"), json!({&file: new.token.reveal()})).await?;
        info!(secret = name, key = file, "token renewed");
    }
    Ok(())
}

fn as_admin(layout: &Layout) -> anyhow::Result<Cluster> {
    let (voter, dir) = (layout.configured(Role::ControlPlane)?, tempfile::tempdir()?);
    let name = Name {
        role: Role::Operator,
        name: RENEWER.parse()?,
        ..Identity::load(&voter.identity)?.name().clone()
    };
    Authority::load(&layout.authority())?.issue(
        &name,
        dir.path(),
        time::Duration::HOUR,
        OffsetDateTime::now_utc(),
    )?;
    let dialer = Dialer::new(Live::new(Identity::load(dir.path())?));
    Ok(Cluster::new(Operator::new(dialer, voter.voters)))
}

/// By name.
fn files(dir: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    for entry in dir.read_dir()? {
        let entry = entry?;
        if entry.path().is_file() {
            files.insert(entry.file_name().to_string_lossy().into_owned(), fs::read_to_string(entry.path())?);
        }
    }
    Ok(files)
}

/// Sends a request for the Secrets of this pod's namespace, with its service account.
async fn call(method: Method, path: &str, body: &Value) -> anyhow::Result<StatusCode> {
    let variable =
        |name| std::env::var(name).with_context(|| format!("{name} is not set; this is not a pod"));
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?.parse()?);
    let authority =
        String::from(HostPort::from_parts(&host, port).context("the address of Kubernetes is malformed")?);
    let account = Path::new(ACCOUNT);
    let read = |file| fs::read_to_string(account.join(file)).context("cannot read the pod's service account");
    let request = Request::builder()
        .uri(format!("/api/v1/namespaces/{}/secrets{path}", read("namespace")?.trim()))
        .header(HOST, &authority)
        .header(AUTHORIZATION, format!("Bearer {}", read("token")?.trim()))
        .header(
            CONTENT_TYPE,
            if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" },
        )
        .method(method)
        .body(body.to_string().into())?;
    let server = Server {
        authority,
        host,
        port,
        tls: Some(Arc::new(Trust::Only(&account.join("ca.crt")).load()?)),
        server_name: None,
    };
    let send = async { anyhow::Ok(server.connect().await?.0.send_request(request).await?.status()) };
    let sent = tokio::time::timeout(CALL_MAX, send).await.map_err(anyhow::Error::from).flatten();
    sent.with_context(|| format!("cannot reach Kubernetes at {}", server.authority))
}

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The operator that the audit log names for new tokens.
const RENEWER: &str = "token-renewal";
/// The limit on the pods of one group at a time, including those that have vanished and not expired yet.
const PODS_MAX: u32 = 1_000;
/// As for other groups.
const SILENT_SECONDS: u64 = 3_600;
/// Until the voter has started.
const FIRST_PAUSE: Duration = Duration::from_secs(15);
const DAY: Duration = Duration::from_secs(86_400);
const CALL_MAX: Duration = Duration::from_secs(30);
