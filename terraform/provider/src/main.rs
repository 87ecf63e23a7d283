//! The provider for Terraform and OpenTofu. It manages a cluster through the admin API.
//!
//! In reading order:
//! - [`protocol`]: how Terraform calls a provider
//! - [`settings`]: the provider block; [`provider`]: what each call gets; [`api`]: the client of the admin API
//! - [`intent`]: tenants, models and the other resources that operators write
//! - [`cluster`]: what founds and runs a cluster

mod api;
mod cluster;
mod intent;
mod protocol;
mod provider;
mod settings;

use protocol::Catalog;
use std::process::ExitCode;

fn catalog() -> Catalog {
    cluster::add_to(intent::add_to(Catalog::default()))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Err(error) = protocol::serve(catalog()).await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}
