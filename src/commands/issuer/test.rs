//! `rhumb issuer test`: takes the steps of an edge with one token, and shows its claims, for which rules are written.

use crate::commands::ClusterOptions;
use anyhow::{Context, ensure};
use jwt::{BadToken, KeySet, Token};
use operator::issuer::Row;
use outbound::oidc;
use std::io::{self, Read};
use terminal::say;

pub(super) async fn run(Row { issuer, tenants, .. }: &Row, at: &ClusterOptions) -> anyhow::Result<()> {
    let text = io::read_to_string(io::stdin().take(INPUT_BYTES_MAX))
        .context("cannot read a token from standard input")?;
    // People copy it with its scheme.
    let token = Token::parse(text.split_whitespace().last().unwrap_or_default()).context(REJECTED)?;
    // JSON escapes what could control a terminal.
    say!("claims: {}", serde_json::to_string_pretty(&token.claims)?);
    let valid = token.check(&issuer.url, issuer.into(), operator::moment::now()).context(REJECTED)?;
    let keys = match &issuer.jwks {
        Some(jwks) => KeySet::parse(jwks).context("its key set")?,
        None => oidc::keys_of(&oidc::client(issuer.ca.as_deref())?, issuer).await?.0,
    };
    keys.has_signed(&token).then_some(()).ok_or(BadToken::Signature).context(REJECTED)?;
    let rule = token.first_rule(&issuer.rules).context("it matches no rule").context(REJECTED)?;
    let (key, subject, tenant) = (rule.key, valid.subject, tenants.get(&rule.key));
    ensure!(tenant.is_some(), "{REJECTED}: it stands for key/{key}, which is revoked");
    let found = serde_json::json!({ "rule": rule, "tenant": tenant, "subject": subject });
    at.output.print(&found, || {
        format!("rule     {}={}\nkey      {key}\nsubject  {subject}\n", rule.claim, rule.has)
    })
}

const REJECTED: &str = "edges reject the token";
const INPUT_BYTES_MAX: u64 = 1 << 20;
