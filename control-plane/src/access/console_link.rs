//! Makes the link with which an operator signs in to the console.

use crate::api_host::Address;
use crate::authorise::{caller, peer};
use crate::cluster::Cluster;
use identity::Role;
use proto::v1;
use tonic::{Request, Status};
use types::access::Person;
use types::{ClusterVersion, HostPort};

impl Cluster {
    /// A link that signs the caller in.
    pub(super) fn console_link(&self, request: &Request<v1::LinkRequest>) -> Result<String, Status> {
        let (name, peer) = (caller(request)?, peer(request)?);
        // Otherwise a session could prolong itself.
        let level = self.access_control.level(&name)?.filter(|_| peer.subject.name.role == Role::Operator);
        let level =
            level.ok_or_else(|| Status::permission_denied("only an operator's certificate gets a link"))?;
        self.access_control.require(ClusterVersion::ISSUES_API_TOKENS)?;
        let (address, api) = self.console.as_ref().ok_or_else(|| Status::failed_precondition(NOT_SERVED))?;
        let url = match address {
            Address::Url(url) => url.clone(),
            Address::Port(port) => {
                let own =
                    self.members_for_operator(peer.from).members.into_iter().find(|it| it.id == self.id);
                let own = own.filter(|it| it.address.parse::<HostPort>().is_ok());
                let own =
                    own.ok_or_else(|| Status::unavailable("this voter does not know its address yet"))?;
                format!("https://{}:{port}", own.address.rsplit_once(':').unwrap_or_default().0)
            }
        };
        let (title, is_invited) = (name.name.to_string(), name.is_invited());
        let person = Person { name: name.name, title, level, is_invited, enrolled: peer.subject.enrolled };
        Ok((api.link)(&url, &self.renew.signer()?.key(), &person))
    }
}

const NOT_SERVED: &str = "this voter serves no console; add `[api]` to the configuration of each voter";
