//! Converts former stores, erasures and adoptions.

use crate::bad::{BadMessage, parse, parse_all};
use crate::v1;
use types::UnixMs;
use types::intent::{Adoption, Erasure, FormerStore, Revision};

impl From<&FormerStore> for v1::FormerStore {
    fn from(FormerStore { region, replaced, url }: &FormerStore) -> Self {
        Self { region: region.to_string(), replaced: replaced.0, url: url.clone() }
    }
}

impl TryFrom<v1::FormerStore> for FormerStore {
    type Error = BadMessage;

    fn try_from(wire: v1::FormerStore) -> Result<Self, BadMessage> {
        Ok(Self { region: parse("region", &wire.region)?, replaced: Revision(wire.replaced), url: wire.url })
    }
}

impl From<&Erasure> for v1::Erasure {
    fn from(Erasure { name, except_regions, ordered, ended_unix_ms }: &Erasure) -> Self {
        Self {
            name: name.to_string(),
            except_regions: except_regions.iter().map(ToString::to_string).collect(),
            ordered: ordered.map(|revision| revision.0),
            ended_unix_ms: ended_unix_ms.map(|at| at.0),
        }
    }
}

impl TryFrom<v1::Erasure> for Erasure {
    type Error = BadMessage;

    fn try_from(wire: v1::Erasure) -> Result<Self, BadMessage> {
        Ok(Self {
            name: parse("name", &wire.name)?,
            except_regions: parse_all("except_regions", &wire.except_regions)?,
            ordered: wire.ordered.map(Revision),
            ended_unix_ms: wire.ended_unix_ms.map(UnixMs),
        })
    }
}

impl From<&Adoption> for v1::Adoption {
    fn from(Adoption { owner, heir_created_unix_ms }: &Adoption) -> Self {
        Self { owner: owner.to_string(), heir_created_unix_ms: heir_created_unix_ms.0 }
    }
}

impl TryFrom<v1::Adoption> for Adoption {
    type Error = BadMessage;

    fn try_from(wire: v1::Adoption) -> Result<Self, BadMessage> {
        Ok(Self {
            owner: parse("owner", &wire.owner)?,
            heir_created_unix_ms: UnixMs(wire.heir_created_unix_ms),
        })
    }
}
