//! Questions to a recursive resolver.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RecordType};

use crate::ask::{self, AskError, Mode, Question};
use crate::heard::{NoParent, Resolution};

#[derive(Clone, Copy)]
pub(crate) struct Resolver(pub SocketAddr);

impl Resolver {
    pub async fn from_system() -> Option<Self> {
        first_usable(&tokio::fs::read_to_string("/etc/resolv.conf").await.ok()?).map(Self)
    }

    /// What a client gets for a name.
    pub async fn resolve(self, name: &Name) -> Result<Resolution, AskError> {
        match self.look_up(name, Mode::Recursive).await {
            Err(error)
                if error == AskError::rejected(ResponseCode::ServFail)
                    && self.look_up(name, Mode::Unvalidated).await.is_ok() =>
            {
                Ok(Resolution::Bogus)
            }
            result => result,
        }
    }

    pub async fn addresses(self, name: &Name) -> Result<BTreeSet<IpAddr>, AskError> {
        match self.look_up(name, Mode::Unvalidated).await? {
            Resolution::Found { addresses, .. } => Ok(addresses),
            Resolution::NoSuchName | Resolution::Bogus => Ok(BTreeSet::new()),
        }
    }

    /// The closest zone above a domain, and its name servers. Names in between need not exist.
    pub async fn parent_of(self, domain: &Name) -> Result<(Name, BTreeSet<Name>), NoParent> {
        let mut zone = domain.clone();
        while !zone.is_root() {
            zone = zone.base_name();
            let response = self.ask(&zone, RecordType::NS, Mode::Unvalidated).await;
            let response = response.map_err(|error| NoParent::Failed {
                resolver: self.0,
                zone: ask::text(&zone),
                error,
            })?;
            let servers: BTreeSet<Name> = ask::name_servers(&zone, &response.answers).cloned().collect();
            if !servers.is_empty() {
                return Ok((zone, servers));
            }
        }
        Err(NoParent::NoZone { resolver: self.0 })
    }

    async fn look_up(self, name: &Name, mode: Mode) -> Result<Resolution, AskError> {
        let (v4, v6) =
            tokio::join!(self.ask(name, RecordType::A, mode), self.ask(name, RecordType::AAAA, mode));
        let (v4, v6) = (v4?, v6?);
        if v4.response_code == ResponseCode::NXDomain {
            return Ok(Resolution::NoSuchName);
        }
        let addresses =
            v4.answers.iter().chain(&v6.answers).filter_map(|record| record.data.ip_addr()).collect();
        Ok(Resolution::Found { addresses, is_validated: v4.authentic_data })
    }

    async fn ask(self, name: &Name, kind: RecordType, mode: Mode) -> Result<Message, AskError> {
        let response = Question::new(name, kind, mode).ask(self.0).await?;
        match response.response_code {
            ResponseCode::NoError | ResponseCode::NXDomain => Ok(response),
            code => Err(AskError::rejected(code)),
        }
    }
}

/// Skips link-local addresses with the name of an interface, which do not parse.
fn first_usable(resolv_conf: &str) -> Option<SocketAddr> {
    resolv_conf.lines().find_map(|line| {
        let mut words = line.split(['#', ';']).next()?.split_whitespace();
        let address: IpAddr = (words.next()? == "nameserver").then(|| words.next())??.parse().ok()?;
        Some((address, PORT).into())
    })
}

pub(crate) const PORT: u16 = 53;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_unusable_resolvers_are_skipped() {
        let file = "# nameserver 192.0.2.1\nsearch a\nnameserver\nnameserver fe80::1%eth0\nnameserver\t192.0.2.2#b\n";
        assert_eq!(first_usable(file), "192.0.2.2:53".parse().ok());
        assert_eq!(first_usable("options edns0\n"), None);
    }
}
