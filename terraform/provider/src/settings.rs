//! The provider block, and the environment variables that stand in for what it leaves out.
//!
//! The same apply may create the cluster, so any setting may be unknown or absent. That is only an error once a call
//! needs the cluster.

use crate::cluster::Secret;
use crate::protocol::{Attribute, Diagnostic, Result, Schema, Type, Value};
use reqwest::Url;
use std::net::Ipv6Addr;
use std::time::Duration;

pub struct Settings {
    /// The addresses that are known, each as `https://HOST:PORT/`.
    pub addresses: Vec<Url>,
    pub token: Option<String>,
    /// In PEM. Absent: the system's CAs.
    pub ca_certificate: Option<String>,
    pub secret: Option<Secret>,
    pub approval_timeout: Duration,
    /// True if a connection needs a value that is only known after apply.
    pub is_pending: bool,
}

pub fn schema() -> Schema {
    let text = |name, description| Attribute::optional(name, Type::String, description);
    let addresses =
        "Of voters, tried in turn: `HOST`, `HOST:PORT` or a URL. Default: `RHUMB_API_ADDRESS`, with commas.";
    Schema::new(
        "Manages a Rhumb cluster through its admin API.",
        [
            Attribute::optional("addresses", Type::list(Type::String), addresses),
            text("token", "An API token with the scope `cluster`. Default: `RHUMB_API_TOKEN`.").sensitive(),
            text(
                "ca_certificate",
                "In PEM. Default: the file `RHUMB_API_CA_FILE`, or else the system's CAs.",
            ),
            text(
                "secret",
                "Founds a cluster, and yields `token` and `ca_certificate`. Default: `RHUMB_CLUSTER_SECRET`.",
            )
            .sensitive(),
            text(
                "approval_timeout",
                "How long a change waits for approval. Default: `RHUMB_APPROVAL_TIMEOUT`, or `10m`.",
            ),
        ],
    )
}

impl Settings {
    pub fn new(config: &Value, environment: impl Fn(&str) -> Option<String>) -> Result<Self> {
        // A variable must not stand in for an unknown value: it may name another cluster.
        let variable =
            |name, variable| environment(variable).filter(|it| config[name].is_null() && !it.is_empty());
        let given = |name| config[name].as_str().map(str::to_owned);
        let text = |name, fallback| given(name).or_else(|| variable(name, fallback));
        let listed = variable("addresses", "RHUMB_API_ADDRESS");
        let known = config["addresses"].items().iter().filter_map(Value::as_str);
        let addresses = known.chain(listed.iter().flat_map(|listed| listed.split(',')));
        let addresses = addresses.map(url).collect::<Result<Vec<_>>>()?;
        let read = |path: String| {
            std::fs::read_to_string(&path)
                .map_err(|error| Diagnostic::new("cannot read RHUMB_API_CA_FILE", format!("{path}: {error}")))
        };
        let ca_file = variable("ca_certificate", "RHUMB_API_CA_FILE").map(read).transpose()?;
        let timeout = text("approval_timeout", "RHUMB_APPROVAL_TIMEOUT");
        let timeout = timeout.as_deref().map_or(Ok(APPROVAL_TIMEOUT), terminal::duration::parse);
        let secret = text("secret", "RHUMB_CLUSTER_SECRET").map(|text| text.parse::<Secret>()).transpose();
        let secret = secret.map_err(|why| Diagnostic::invalid("secret", why))?;
        let own_ca = || Some(secret.as_ref()?.certificate(time::OffsetDateTime::now_utc()));
        Ok(Self {
            is_pending: addresses.is_empty() && !config["addresses"].is_known()
                || ["token", "ca_certificate", "secret"].iter().any(|name| !config[name].is_known()),
            addresses,
            token: text("token", "RHUMB_API_TOKEN").or_else(|| Some(secret.as_ref()?.api_token().reveal())),
            ca_certificate: given("ca_certificate").or(ca_file).or_else(own_ca),
            secret,
            approval_timeout: timeout.map_err(|why| Diagnostic::invalid("approval_timeout", why))?,
        })
    }
}

fn url(address: &str) -> Result<Url> {
    let address = address.trim();
    let text = match address.parse::<Ipv6Addr>() {
        Ok(_) => format!("https://[{address}]:{PORT}"),
        Err(_) if address.contains("://") => address.to_owned(),
        Err(_) if address.contains(':') && !address.ends_with(']') => format!("https://{address}"),
        Err(_) => format!("https://{address}:{PORT}"),
    };
    let is_plain = |url: &Url| url.scheme() == "https" && matches!(url.path(), "/" | "/v1" | "/v1/");
    let url = Url::parse(&text)
        .ok()
        .filter(is_plain)
        .and_then(|url| url.origin().ascii_serialization().parse().ok());
    url.ok_or_else(|| {
        Diagnostic::invalid("addresses", format!("{address:?} is not HOST, HOST:PORT or https://HOST:PORT"))
    })
}

const PORT: u16 = 7000;
const APPROVAL_TIMEOUT: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_port_7000_unless_it_is_a_url() {
        for (address, expected) in [
            ("10.0.0.1", "https://10.0.0.1:7000/"),
            (" voter:8000", "https://voter:8000/"),
            ("fd00::1", "https://[fd00::1]:7000/"),
            ("[fd00::1]", "https://[fd00::1]:7000/"),
            ("[fd00::1]:443", "https://[fd00::1]/"),
            ("https://rhumb.example.com/v1", "https://rhumb.example.com/"),
        ] {
            assert_eq!(url(address).unwrap().as_str(), expected);
        }
        for address in ["", "http://voter:7000", "voter:port", "https://voter/other"] {
            assert!(url(address).is_err(), "{address}");
        }
    }

    #[test]
    fn the_environment_stands_in_for_what_is_absent_and_not_for_what_is_unknown() {
        let environment = |name: &str| (name == "RHUMB_API_ADDRESS").then(|| "a,b".to_owned());
        let with = |addresses| {
            let settings = Settings::new(&Value::object([("addresses", addresses)]), environment).unwrap();
            (settings.addresses.len(), settings.is_pending)
        };
        assert_eq!(with(Value::Null), (2, false));
        assert_eq!(with(Value::Unknown), (0, true));
        assert_eq!(with(Value::List(vec![Value::Unknown, "c".into()])), (1, false));
    }
}
