//! `rhumb access api-token`: tokens with which programs call the admin API.

use crate::commands::prepared::Prepared;
use crate::commands::show::Columns;
use crate::commands::{ClusterOptions, change, context};
use clap::Subcommand;
use control_plane::ApiFile;
use operator::api_token::{self, LIFE_MAX, NewToken, Row};
use operator::moment;
use operator::seed::Seed;
use serde::Serialize;
use std::path::PathBuf;
use std::time::Duration;
use terminal::failure::WrongUsage;
use terminal::{duration, say, stdout};
use types::TenantName;
use types::access::api_token::BadTokenName;
use types::access::{Bearer, Level, Order, Permissions, Scope, TokenName};

#[derive(Debug, Subcommand)]
pub enum ApiToken {
    /// Create a token and print it; it cannot be shown again
    Create {
        /// Name of the application that will use it
        name: TokenName,
        /// viewer reads, operator also changes, admin also erases usage, invites hosts and upgrades them
        #[arg(long, default_value = "viewer")]
        level: Level,
        /// What it may change: keys, tenants (with their keys), cluster (everything else too) or transcripts (also exports of
        /// them). With each, it reads tenants, keys and usage
        #[arg(long, default_value = "tenants")]
        scope: Scope,
        /// Only these tenants, separated by commas [default: all]
        #[arg(long = "tenant", value_name = "NAMES", value_delimiter = ',')]
        tenants: Option<Vec<TenantName>>,
        /// Lifetime, up to five years
        #[arg(long, value_name = "TIME", default_value = "90d", value_parser = duration::parse_some)]
        expires_in: Duration,
        /// Make the token before the cluster exists, for the CA in this directory, which is created if necessary
        #[arg(long, value_name = "DIR", conflicts_with_all = ["context", "data", "tenants"])]
        offline: Option<PathBuf>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// List tokens, without their secrets
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a token, without its secret
    Show {
        /// Name of the token, or the token itself
        #[arg(value_parser = parse_name)]
        name: TokenName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Revoke a token immediately; the keys that it has created stay
    Revoke {
        /// Name of the token, or the token itself
        #[arg(value_parser = parse_name)]
        name: TokenName,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

/// What `create --json` prints.
#[derive(Serialize)]
struct Created {
    name: TokenName,
    token: String,
    /// The CA that clients must trust.
    ca_file: PathBuf,
}

impl ApiToken {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Create { name, level, scope, tenants, expires_in, offline, at } => {
                let permissions = Permissions { level, scope, tenants: tenants.map(FromIterator::from_iter) };
                let make = |seed: &_| NewToken::new(name.clone(), permissions.clone(), expires_in, seed);
                let (new, ca_file) = match offline {
                    // The founding would fail.
                    Some(_) if expires_in > LIFE_MAX => {
                        return Err(WrongUsage("--expires-in: must be at most five years".to_owned()).into());
                    }
                    Some(dir) => {
                        let new = make(&Seed::new()?);
                        (Prepared::put(&dir, |_| Ok((new.order.clone(), new)))?, dir.join("ca.pem"))
                    }
                    None => {
                        let (cluster, ca_file) =
                            (at.connect().await?, context::clients_authority(&at.context.file()?)?);
                        let create = async |seed: &_| {
                            let new = make(seed);
                            new.create(&cluster).await.map(|()| new)
                        };
                        (super::pending::approved_with(&at, create).await?, ca_file)
                    }
                };
                if at.output.json {
                    stdout::print_json(&Created { name, token: new.bearer.reveal(), ca_file })?;
                    return Ok(());
                }
                say!(
                    "by default, voters serve the admin API on port {}; trust {}",
                    ApiFile::PORT,
                    ca_file.display()
                );
                say!("created API token {name} ({permissions}); save it, it cannot be shown again:");
                stdout::print(&format!("{}\n", new.bearer.reveal()))?;
                Ok(())
            }
            Self::List { at } => COLUMNS.list(&api_token::list(&at.connect().await?).await?, &at),
            Self::Show { name, at } => {
                let rows = api_token::list(&at.connect().await?).await?;
                COLUMNS.show(&name, rows.iter().find(|row| row.name == name), &at)
            }
            Self::Revoke { name, at } => {
                let done = format!("revoked API token {name}");
                change::order(&at, &Order::RevokeApiToken(name), &done).await
            }
        }
    }
}

/// People copy what they have, above all when a token has leaked.
fn parse_name(text: &str) -> Result<TokenName, BadTokenName> {
    text.parse().map(|whole: Bearer| whole.name).or_else(|_| text.parse())
}

const COLUMNS: Columns<Row, 6> = Columns {
    noun: "access api-token",
    head: ["TOKEN", "LEVEL", "SCOPE", "TENANTS", "EXPIRES", "CREATED BY"],
    cells,
};

fn cells(Row { name, permissions, expires_unix_ms, created_by }: &Row) -> [String; 6] {
    let tenants =
        permissions.tenants.as_ref().map(|all| Vec::from_iter(all.iter().map(TenantName::as_str)).join(","));
    let expires = if *expires_unix_ms <= moment::now() {
        "expired".to_owned()
    } else {
        moment::shown(*expires_unix_ms)
    };
    let (level, scope) = (permissions.level.to_string(), permissions.scope.to_string());
    [name.to_string(), level, scope, tenants.unwrap_or("all".to_owned()), expires, created_by.to_string()]
}
