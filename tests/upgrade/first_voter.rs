//! A voter of the first release, with whose packages `build.py` compiles this file.
//!
//! `create` makes the identities and data directories of all voters. The other command starts one, as `rhumb` does.

use control_plane::{Config, File};
use identity::{Authority, Name, Role};
use std::error::Error;
use std::path::Path;
use time::{Duration, OffsetDateTime};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

const CLUSTER: &str = "upgrade";

fn create(directory: &Path, regions: &[&str]) -> Result<(), Box<dyn Error>> {
    let now = OffsetDateTime::now_utc();
    let authority = Authority::open(&directory.join("authority"), CLUSTER, now)?;
    let issue = |region: &str, role, name: &str, to: &Path| {
        let name = Name { cluster: CLUSTER.to_owned(), region: region.parse()?, role, name: name.parse()? };
        authority.issue(&name, to, Duration::DAY, now).map_err(Box::<dyn Error>::from)
    };
    issue(regions[0], Role::Operator, "operator", &directory.join("operator"))?;
    for (id, &region) in (1..).zip(regions) {
        issue(region, Role::ControlPlane, "c1", &directory.join(region).join("identity"))?;
        control_plane::create(&directory.join(region).join("data"), CLUSTER, id)?;
    }
    Ok(())
}

async fn run(file: &Path) -> Result<(), Box<dyn Error>> {
    let file: File = toml::from_str(&std::fs::read_to_string(file)?)?;
    let prepared = control_plane::prepare(Config::try_from(file)?).map_err(|errors| format!("{errors:?}"))?;
    let mut terminate = signal(SignalKind::terminate())?;
    let shutdown = CancellationToken::new();
    let stop = shutdown.clone();
    tokio::spawn(async move {
        terminate.recv().await;
        stop.cancel();
    });
    Ok(control_plane::run(prepared, shutdown).await?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["create", directory, ref regions @ ..] => create(Path::new(directory), regions),
        ["control-plane", "--config", file] => run(Path::new(file)).await,
        _ => Err("usage: first-voter create DIRECTORY REGION... | control-plane --config FILE".into()),
    }
}
