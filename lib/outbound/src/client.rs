//! The client for services outside the cluster, such as model hubs and object stores.

use crate::trust::{self, Trust};
use reqwest::{ClientBuilder, NoProxy, Proxy, redirect};
use rustls::RootCertStore;

/// The proxy variables of an environment.
#[derive(Debug, Clone)]
pub struct Proxies {
    /// The name of a variable, and its value.
    http: Option<(&'static str, String)>,
    https: Option<(&'static str, String)>,
    /// In the format of `NO_PROXY`.
    bypassed: String,
}

/// Names only the variable, since its value may contain a password.
#[derive(Debug, thiserror::Error)]
#[error("{0} is not a URL such as http://proxy.example.com:3128")]
pub struct BadProxy(&'static str);

/// A builder that trusts the system's CAs. The caller limits time and size, and decides about redirects itself.
pub fn client(proxies: &Proxies) -> Result<ClientBuilder, BadProxy> {
    let tls = Trust::System.load().unwrap_or_else(|error| {
        tracing::warn!(%error, "only http:// URLs can be reached");
        trust::config(RootCertStore::empty())
    });
    let mut builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .user_agent(concat!("rhumb/", env!("CARGO_PKG_VERSION")))
        .redirect(redirect::Policy::none())
        .no_proxy();
    let http = proxies.http.as_ref().map(|(name, url)| (name, Proxy::http(url)));
    let https = proxies.https.as_ref().map(|(name, url)| (name, Proxy::https(url)));
    for (name, proxy) in http.into_iter().chain(https) {
        let proxy = proxy.map_err(|_| BadProxy(name))?;
        builder = builder.proxy(proxy.no_proxy(NoProxy::from_string(&proxies.bypassed)));
    }
    Ok(builder)
}

impl Proxies {
    pub fn from_env() -> Self {
        Self::from_variables(|name| std::env::var(name).ok())
    }

    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Self {
        let first = |names: &[&'static str]| {
            names.iter().find_map(|name| Some((*name, variable(name).filter(|value| !value.is_empty())?)))
        };
        let (_, no_proxy) = first(&["NO_PROXY", "no_proxy"]).unwrap_or_default();
        // reqwest matches `*` with names only, not with IP addresses.
        let is_used = no_proxy.trim() != "*";
        Self {
            http: first(&["HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"]).filter(|_| is_used),
            https: first(&["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"]).filter(|_| is_used),
            bypassed: format!("{LOCAL},{no_proxy}"),
        }
    }

    /// Connects directly to the host of this URL too.
    pub fn bypass(&mut self, url: &str) {
        if let Some(host) = reqwest::Url::parse(url).ok().as_ref().and_then(reqwest::Url::host_str) {
            self.bypassed = format!("{},{}", self.bypassed, host.trim_matches(['[', ']']));
        }
    }
}

/// At these addresses a proxy would reach its own host: loopback, and those of a cloud's metadata service, which would
/// hand out the proxy's credentials.
const LOCAL: &str =
    "localhost,127.0.0.0/8,0.0.0.0,::/127,::ffff:127.0.0.0/104,169.254.0.0/16,fe80::/10,fd00:ec2::/32";
