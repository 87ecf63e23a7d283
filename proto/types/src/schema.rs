//! JSON Schemas of the types that are written as one text, for the OpenAPI description. Other types derive theirs.

use crate::access::Holder;
use crate::intent::{DrainScope, NodeKey, PoolKey, ResourceId, TimeOfDay};
use crate::roll_up::EdgeId;
use crate::{
    BaseUrl, DomainName, HostPort, KeyHash, KeyId, ModelVersion, Money, Month, Network, PerMillion,
    RequestId, ServerKey,
};

macro_rules! text_schemas {
    ($($type:ident, $pattern:expr, $description:expr;)*) => {$(
        impl schemars::JsonSchema for $type {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                // Names state their pattern with a POSIX class, which JSON Schema lacks.
                let pattern = format!("^{}$", $pattern.replace("[:cntrl:]", r"\x00-\x1f\x7f-\x9f"));
                schemars::json_schema!({"type": "string", "pattern": pattern, "description": $description.trim()})
            }
        }
    )*};
}

pub(crate) use text_schemas;

text_schemas! {
    KeyId, "[a-z2-7]{16}", "The public part of an API key: the 16 characters after `rk_`.";
    KeyHash, "[0-9a-f]{64}", "BLAKE3 of the 43 characters at the end of an API key.";
    RequestId, "[0-9a-f]{32}", "Identifies a request.";
    ModelVersion, "sha256:[0-9a-f]{64}", "The digest of a model's manifest.";
    Money, r"[0-9]{1,10}(\.[0-9]{1,9})?", "An amount of money, such as `250.00`.";
    Month, "[0-9]{4}-(0[1-9]|1[0-2])", "A calendar month in UTC, such as `2026-11`.";
    TimeOfDay, "(([01][0-9]|2[0-3]):[0-5][0-9]|24:00)", "A time of day, such as `08:30`.";
    PerMillion, r"[0-9]{1,13}(\.[0-9]{1,6})?", "The price of a million tokens, such as `0.15`.";
    NodeKey, "[a-z][a-z0-9-]{0,31}/[a-z][a-z0-9-]{0,31}", "`REGION/NODE`";
    PoolKey, "[a-z][a-z0-9-]{0,31}/[A-Za-z0-9][A-Za-z0-9._:/-]{0,127}(~[0-9]{1,3})?", "`REGION/MODEL`, and `~N` for a further version or kind of hardware";
    EdgeId, "[a-z][a-z0-9-]{0,31}/[a-z][a-z0-9-]{0,31}", "`REGION/EDGE`";
    DrainScope, "[a-z][a-z0-9-]{0,31}(/[a-z][a-z0-9-]{0,31})?", "`REGION` or `REGION/NODE`";
    ResourceId, "[a-z]+/[A-Za-z0-9._:/~-]+", "`KIND/NAME`, such as `tenant/acme` or `node/us-east/n1`.";
    Holder, "[a-z-]+/[a-z0-9/-]+", "`operator/NAME` or `ROLE/REGION/HOST`";
    BaseUrl, "https?://.+", "The base URL of an OpenAI-compatible server, such as `http://10.0.0.7:8000/v1`.";
    HostPort, ".+:[0-9]{1,5}", "`HOST:PORT`";
    DomainName, r"[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})+\.?", "A name in the DNS, such as `api.example.com`.";
    Network, "[0-9A-Fa-f.:]+(/[0-9]{1,3})?", "An IP address, or a network such as `203.0.113.0/24`.";
    ServerKey, "stored", "Stands for a secret, which is never returned. In a write of a node, it keeps the key.";
}
