//! The options of `rhumb domain set`.

use anyhow::Context;
use clap::Args;
use operator::domain::directory_of;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;
use terminal::duration;
use terminal::failure::WrongUsage;
use types::intent::scaler::Webhook;
use types::intent::{Acme, Challenge, Domain};
use types::{Network, RegionName, ResidencyName, SecretName};

#[derive(Debug, Args)]
pub struct Settings {
    /// How long resolvers keep the addresses of edges [default: 15s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_seconds)]
    ttl: Option<u32>,
    /// How long an edge that returns takes to get all of its clients [default: 60s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_seconds)]
    shift: Option<u32>,
    /// A name that only leads to these regions, such as eu=eu-west,eu-central; `eu=` removes it; can be repeated
    #[arg(long, value_name = "LABEL=REGIONS", value_parser = assignment::<ResidencyName>)]
    residency: Vec<(ResidencyName, Vec<RegionName>)>,
    /// The nearest region of a network, such as 10.1.0.0/16=eu-west; without a region it is removed; can be repeated
    #[arg(long, value_name = "NETWORK=REGION", value_parser = assignment::<Network>)]
    network: Vec<(Network, Vec<RegionName>)>,
    /// Order a certificate, and accept this CA's terms: letsencrypt, letsencrypt-staging, the URL of a directory, or none
    #[arg(long, value_name = "CA")]
    acme: Option<String>,
    /// E-mail address for the CA's notices
    #[arg(long, value_name = "ADDRESS")]
    acme_contact: Option<String>,
    /// dns-01 at Rhumb's name servers, or tls-alpn-01 on port 443 of any edge [default: dns-01, unless it is published]
    #[arg(long, value_name = "TYPE")]
    acme_challenge: Option<Challenge>,
    /// PEM file with the CA of a private directory's own TLS certificate
    #[arg(long, value_name = "FILE")]
    acme_directory_ca: Option<PathBuf>,
    /// Publish the edges to this hosted zone of Route 53, or none
    #[arg(long, value_name = "ID")]
    route53_zone: Option<String>,
    /// Send the edges with their weights and health to this URL, or none
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    /// The environment variable of voters that holds the webhook's signing secret
    #[arg(long, value_name = "NAME", requires = "webhook")]
    webhook_secret: Option<SecretName>,
}

impl Settings {
    pub fn applied_to(self, mut domain: Domain) -> anyhow::Result<Domain> {
        let wrong = |words: &str| anyhow::Error::from(WrongUsage(words.to_owned()));
        let unless_none = |text: String| Some(text).filter(|text| text != "none");
        domain.ttl_seconds = self.ttl.unwrap_or(domain.ttl_seconds);
        domain.shift_seconds = self.shift.unwrap_or(domain.shift_seconds);
        domain.residency.extend(self.residency);
        domain.residency.retain(|_, regions| !regions.is_empty());
        for (network, regions) in self.network {
            match &regions[..] {
                [] => domain.networks.remove(&network),
                [region] => domain.networks.insert(network, region.clone()),
                _ => return Err(wrong("--network: takes one region")),
            };
        }
        if let Some(zone) = self.route53_zone {
            domain.route53_zone = unless_none(zone.trim_start_matches("/hostedzone/").to_owned());
        }
        if let Some(url) = self.webhook {
            let secret = self.webhook_secret.or(domain.webhook.map(|webhook| webhook.secret));
            let secret = secret.ok_or_else(|| wrong("--webhook: needs --webhook-secret"));
            domain.webhook =
                unless_none(url).map(|url| secret.map(|secret| Webhook { url, secret })).transpose()?;
        }
        if let Some(ca) = self.acme {
            let challenge =
                if operator::domain::is_published(&domain) { Challenge::TlsAlpn } else { Challenge::Dns };
            let (directory, contact, directory_ca, eab_key_id, eab_secret) = Default::default();
            let kept = domain.acme.unwrap_or(Acme {
                directory,
                contact,
                challenge,
                directory_ca,
                eab_key_id,
                eab_secret,
            });
            domain.acme = unless_none(ca).map(|ca| Acme { directory: directory_of(ca), ..kept });
        }
        let read = |path: PathBuf| {
            disk::files::read_text(&path, PEM_BYTES_MAX)
                .with_context(|| format!("cannot read {}", path.display()))
        };
        let directory_ca = self.acme_directory_ca.map(read).transpose()?;
        match &mut domain.acme {
            Some(acme) => {
                acme.contact = self.acme_contact.or(acme.contact.take());
                acme.challenge = self.acme_challenge.unwrap_or(acme.challenge);
                acme.directory_ca = directory_ca.or(acme.directory_ca.take());
            }
            None if self.acme_contact.is_none()
                && self.acme_challenge.is_none()
                && directory_ca.is_none() => {}
            None => return Err(wrong("--acme: must name the CA that the other options are for")),
        }
        Ok(domain)
    }
}

fn assignment<T: FromStr<Err: Display>>(text: &str) -> Result<(T, Vec<RegionName>), String> {
    let (name, regions) = text.split_once('=').ok_or("must have a = before its regions")?;
    let regions = regions.split(',').map(str::trim).filter(|region| !region.is_empty()).map(str::parse);
    let regions = regions.collect::<Result<BTreeSet<_>, types::BadName>>().map_err(|bad| bad.to_string())?;
    Ok((name.trim().parse().map_err(|bad: T::Err| bad.to_string())?, Vec::from_iter(regions)))
}

const PEM_BYTES_MAX: u64 = 1 << 20;
