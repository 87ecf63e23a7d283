//! Converts tools.

use super::{parse_all, texts};
use crate::bad::{BadMessage, parse};
use crate::v1;
use types::Money;
use types::intent::Tool;

impl From<&Tool> for v1::Tool {
    fn from(tool: &Tool) -> Self {
        let Tool { name, url, secret, calls, serves, regions, repeatable, price } = tool.clone();
        Self {
            name: name.to_string(),
            url,
            secret: secret.map(|secret| secret.to_string()),
            calls,
            serves: serves.map(|serves| serves.to_string()),
            regions: regions.map(|regions| v1::Names { names: texts(&regions) }),
            repeatable,
            price_nanos: price.map(|price| price.0),
        }
    }
}

impl TryFrom<v1::Tool> for Tool {
    type Error = BadMessage;

    fn try_from(wire: v1::Tool) -> Result<Self, BadMessage> {
        let v1::Tool { name, url, secret, calls, serves, regions, repeatable, price_nanos } = wire;
        Ok(Self {
            name: parse("name", &name)?,
            url,
            secret: secret.map(|secret| parse("secret", &secret)).transpose()?,
            calls,
            serves: serves.map(|serves| parse("serves", &serves)).transpose()?,
            regions: regions.map(|regions| parse_all("regions", &regions.names)).transpose()?,
            repeatable,
            price: price_nanos.map(Money),
        })
    }
}
