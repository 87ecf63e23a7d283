//! Resources as a TOML file: one array of tables per kind, with the resources' own fields.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use toml::Spanned;
use toml::de::{DeTable, DeValue, ValueDeserializer};
use toml_parser::Source;
use toml_parser::lexer::TokenKind;
use types::intent::{Kind, Resource, ResourceId, Revision};

/// The content of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Document {
    /// The revision at which the file was written.
    pub revision: Option<Revision>,
    /// The kinds in the file, including empty ones: `tenant = []`.
    pub kinds: BTreeSet<Kind>,
    pub resources: BTreeMap<ResourceId, Resource>,
}

impl Document {
    /// Returns many errors at once, each with its line.
    pub fn parse(text: &str) -> Result<Self, Vec<String>> {
        let blanked = with_empty_lines_as_spaces(text);
        let (table, mut errors) = DeTable::parse_recoverable(&blanked);
        if !errors.is_empty() {
            errors.sort_by_key(|error| error.span().map(|span| span.start));
            return Err(first(
                text,
                errors.iter().map(|error| (error.span(), None, error.message().to_owned())),
            ));
        }
        let mut document = Self::default();
        let mut problems = Vec::new();
        for (name, value) in table.into_inner() {
            if name.get_ref() == "revision" {
                let (span, number) = (value.span(), u64::deserialize(ValueDeserializer::from(value)));
                match number {
                    Ok(number) => document.revision = Some(Revision(number)),
                    Err(error) => problems.push((span, None, plain(error.message()))),
                }
                continue;
            }
            let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.as_str() == name.get_ref()) else {
                let kinds = Kind::ALL.map(Kind::as_str).join(", ");
                let words = format!("unknown kind {}; the kinds are {kinds}", name.get_ref());
                problems.push((name.span(), None, words));
                continue;
            };
            document.kinds.insert(kind);
            let span = value.span();
            let DeValue::Array(tables) = value.into_inner() else {
                problems.push((span, None, format!("must be [[{kind}]], with two brackets")));
                continue;
            };
            for table in tables {
                let span = table.span();
                match resource(kind, table) {
                    Ok(resource) => {
                        let id = resource.id();
                        if document.resources.insert(id.clone(), resource).is_some() {
                            let words = format!("{id} appears twice");
                            problems.push((span, None, words));
                        }
                    }
                    Err(error) => {
                        let found = error.span().unwrap_or(span);
                        let words = plain(error.message());
                        problems.push((found, Some(kind), words));
                    }
                }
            }
        }
        if problems.is_empty() {
            return Ok(document);
        }
        problems.sort_by_key(|(span, ..)| span.start);
        Err(first(text, problems.into_iter().map(|(span, kind, words)| (Some(span), kind, words))))
    }
}

/// Writes resources as a file that can be edited and applied.
pub fn write<'a>(
    revision: Revision,
    resources: impl IntoIterator<Item = &'a Resource>,
) -> Result<String, toml::ser::Error> {
    let mut text = format!("{ABOUT_REVISION}revision = {revision}\n");
    for resource in resources {
        let one = match resource {
            Resource::Region(region) => entry("region", region),
            Resource::Zone(zone) => entry("zone", zone),
            Resource::Node(node) => entry("node", node),
            Resource::Policy(policy) => entry("policy", policy),
            Resource::Tenant(tenant) => entry("tenant", tenant),
            Resource::Key(key) => entry("key", key),
            Resource::Model(model) => entry("model", model),
            Resource::Version(version) => entry("version", version),
            Resource::Deployment(deployment) => entry("deployment", deployment),
            Resource::Drain(drain) => entry("drain", drain),
            Resource::Pool(pool) => entry("pool", pool),
            Resource::Split(split) => entry("split", split),
            Resource::Rollout(rollout) => entry("rollout", rollout),
            Resource::Freeze(freeze) => entry("freeze", freeze),
            Resource::Domain(it) => entry("domain", it),
            Resource::Frontend(it) => entry("frontend", it),
            Resource::DnsKey(it) => entry("dnskey", it),
            Resource::Certificate(it) => entry("certificate", it),
            Resource::Acme(it) => entry("acme", it),
            Resource::Guard(it) => entry("guard", it),
            Resource::Issuer(it) => entry("issuer", it),
            Resource::Tool(it) => entry("tool", it),
            Resource::FormerStore(it) => entry("formerstore", it),
            Resource::Erasure(it) => entry("erasure", it),
            Resource::Adoption(it) => entry("adoption", it),
            Resource::GpuJob(it) => entry("job", it),
        }?;
        text.push('\n');
        text += &one;
    }
    Ok(text)
}

const ABOUT_REVISION: &str = "\
# `rhumb apply` fails if someone else changed or removed these resources after this revision. Remove the line to
# overwrite changes; only `--restore` brings back revoked keys.
";

/// The parser keeps some 50 bytes for each line break and comment, but any run of spaces is one token. Everything else
/// stays at its offset, so errors find their lines in the original.
fn with_empty_lines_as_spaces(text: &str) -> String {
    let (mut blanked, mut is_line_empty) = (String::with_capacity(text.len()), true);
    for token in Source::new(text).lex() {
        let (kind, span) = (token.kind(), token.span());
        // A byte order mark is no token.
        blanked += &text[blanked.len()..span.start()];
        if is_line_empty && matches!(kind, TokenKind::Comment | TokenKind::Newline | TokenKind::Whitespace) {
            blanked.extend(std::iter::repeat_n(' ', span.len()));
        } else {
            blanked += &text[span.start()..span.end()];
            is_line_empty = kind == TokenKind::Newline;
        }
    }
    blanked
}

fn entry(kind: &str, resource: &impl Serialize) -> Result<String, toml::ser::Error> {
    toml::to_string(&BTreeMap::from([(kind, [resource])]))
}

fn resource(kind: Kind, table: Spanned<DeValue<'_>>) -> Result<Resource, toml::de::Error> {
    let table = ValueDeserializer::from(table);
    match kind {
        Kind::Region => Deserialize::deserialize(table).map(Resource::Region),
        Kind::Zone => Deserialize::deserialize(table).map(Resource::Zone),
        Kind::Node => Deserialize::deserialize(table).map(Resource::Node),
        Kind::Policy => Deserialize::deserialize(table).map(Resource::Policy),
        Kind::Tenant => Deserialize::deserialize(table).map(Resource::Tenant),
        Kind::Key => Deserialize::deserialize(table).map(Resource::Key),
        Kind::Model => Deserialize::deserialize(table).map(Resource::Model),
        Kind::Version => Deserialize::deserialize(table).map(Resource::Version),
        Kind::Deployment => Deserialize::deserialize(table).map(Resource::Deployment),
        Kind::Drain => Deserialize::deserialize(table).map(Resource::Drain),
        Kind::Pool => Deserialize::deserialize(table).map(Resource::Pool),
        Kind::Split => Deserialize::deserialize(table).map(Resource::Split),
        Kind::Rollout => Deserialize::deserialize(table).map(Resource::Rollout),
        Kind::Freeze => Deserialize::deserialize(table).map(Resource::Freeze),
        Kind::Domain => Deserialize::deserialize(table).map(Resource::Domain),
        Kind::Frontend => Deserialize::deserialize(table).map(Resource::Frontend),
        Kind::DnsKey => Deserialize::deserialize(table).map(Resource::DnsKey),
        Kind::Certificate => Deserialize::deserialize(table).map(Resource::Certificate),
        Kind::Acme => Deserialize::deserialize(table).map(Resource::Acme),
        Kind::Guard => Deserialize::deserialize(table).map(Resource::Guard),
        Kind::Issuer => Deserialize::deserialize(table).map(Resource::Issuer),
        Kind::Tool => Deserialize::deserialize(table).map(Resource::Tool),
        Kind::FormerStore => Deserialize::deserialize(table).map(Resource::FormerStore),
        Kind::Erasure => Deserialize::deserialize(table).map(Resource::Erasure),
        Kind::Adoption => Deserialize::deserialize(table).map(Resource::Adoption),
        Kind::GpuJob => Deserialize::deserialize(table).map(Resource::GpuJob),
    }
}

/// The first problems with their lines, and how many more there are. To find a line takes time, and nobody reads
/// thousands.
fn first(
    text: &str,
    problems: impl ExactSizeIterator<Item = (Option<Range<usize>>, Option<Kind>, String)>,
) -> Vec<String> {
    let more = problems.len().checked_sub(PROBLEMS_SHOWN).filter(|more| *more > 0);
    let shown = problems.take(PROBLEMS_SHOWN).map(|(span, kind, words)| at(text, span, kind, &words));
    shown.chain(more.map(|more| format!("and {more} more"))).collect()
}

const PROBLEMS_SHOWN: usize = 100;

/// `line 4: [[tenant]] requests_per_minute: …`, with the field if the line starts with one.
fn at(text: &str, span: Option<Range<usize>>, kind: Option<Kind>, words: &str) -> String {
    let Some(span) = span else { return words.to_owned() };
    let start = span.start.min(text.len());
    let line = text.as_bytes()[..start].iter().filter(|byte| **byte == b'\n').count() + 1;
    let field = text.lines().nth(line - 1).and_then(|line| line.split_once('='));
    let field = field.map(|(field, _)| field.trim()).filter(|field| !words.contains(&format!("`{field}`")));
    match (kind, field) {
        (Some(kind), Some(field)) => format!("line {line}: [[{kind}]] {field}: {words}"),
        (Some(kind), None) => format!("line {line}: [[{kind}]]: {words}"),
        (None, Some(field)) => format!("line {line}: {field}: {words}"),
        (None, None) => format!("line {line}: {words}"),
    }
}

/// Replaces the names of Rust's types in errors.
fn plain(words: &str) -> String {
    let bounds = [
        ("u16", i128::from(u16::MIN), i128::from(u16::MAX)),
        ("u32", i128::from(u32::MIN), i128::from(u32::MAX)),
        ("u64", i128::from(u64::MIN), i128::from(u64::MAX)),
        ("i32", i128::from(i32::MIN), i128::from(i32::MAX)),
    ];
    let words = words.replace("` as i128", "`");
    bounds.into_iter().fold(words, |words, (name, least, most)| {
        words.replace(&format!("expected {name}"), &format!("expected a whole number from {least} to {most}"))
    })
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::resources::Resources;
    use types::UnixMs;
    use types::intent::Stored;

    /// What the control plane has after it applied `text` at revision 7.
    pub fn known(text: &str) -> Resources {
        let stored = |resource| Stored { resource, revision: Revision(7), created_unix_ms: UnixMs(1) };
        let resources = Document::parse(text).unwrap().resources;
        resources.into_iter().map(|(id, resource)| (id, stored(resource))).collect()
    }

    /// A file with every kind that operators write.
    pub const WHOLE: &str = r#"
[[region]]
name = "us-east"
latitude_e6 = 39040000
longitude_e6 = -77490000

[[zone]]
region = "us-east"
name = "a"

[[node]]
node = "us-east/n1"
zone = "a"
ingress = "127.0.1.1:7443"
server_name = "n1.region-agent.us-east.rhumb.internal"

[[node]]
node = "us-east/vllm"
zone = "a"
kind = "openai"
base_url = "http://10.0.0.7:8000/v1"
models = ["m"]
slots = 64
secret = "RHUMB_SECRET_VLLM"

[[policy]]
name = "gold"
regions = ["us-east"]
priority = "interactive"
resume = "off"
on_stale = "floor"

[policy.near_limit]
from_percent = 80
action = "cap-output"
max_tokens = 256

[[tenant]]
name = "acme"
policy = "gold"

[tenant.limits]
requests_per_minute = 10
budget_per_month = "250"

[tenant.model_limits."meta/llama-3.1:8b"]
tokens_per_minute = 5

[[tenant]]
name = "beta"

[[key]]
id = "aaaaaaaaaaaaaaaa"
tenant = "acme"
hash = "0101010101010101010101010101010101010101010101010101010101010101"
expires_unix_ms = 1800000000000
models = ["m"]

[key.limits]
concurrent_requests = 4
burst_seconds = 5

[[model]]
name = "m"

[[version]]
version = "sha256:0707070707070707070707070707070707070707070707070707070707070707"
model = "m"
source = "file:///models/m"

[version.price]
input = "0.15"
cached_input = "0.075"
output = "0.6"

[[deployment]]
model = "m"
version = "sha256:0707070707070707070707070707070707070707070707070707070707070707"

[[deployment.placements]]
region = "us-east"
replicas_per_node = 2

[deployment.engine]
slots = 8
threads = 1
kv_tokens = 4096
step_time_ms = 20

[[drain]]
scope = "us-east/n1"
reason = "a \"new\" disk"
until_unix_ms = 1800000000000

[[split]]
model = "m"
shadow = { version = "sha256:0808080808080808080808080808080808080808080808080808080808080808", percent = 5 }

[[freeze]]
reason = "holidays"
until_unix_ms = 1800000000000

[[domain]]
name = "api.example.com"
weights = { "us-east/e1" = 50 }
networks = { "10.0.0.0/8" = "us-east" }
records = [{ name = "@", type = "TXT", value = "a" }]
acme = { directory = "https://ca.example/dir" }

[[guard]]
name = "standard"
patterns = ['\bACME-\d{6}\b']
model = "m"
threshold = 0.8
output = "score"

[[issuer]]
name = "corp"
url = "https://login.example.com"
audience = "rhumb"
rules = [{ claim = "groups", has = "ml", key = "aaaaaaaaaaaaaaaa", subject_limits = { requests_per_minute = 5 } }]

[[tool]]
name = "search"
url = "https://search.example.net/mcp"
calls = ["find"]
serves = "web_search"
price = "0.01"
"#;

    #[test]
    fn every_kind_is_written_and_read_back() {
        let document = Document::parse(WHOLE).unwrap();
        assert_eq!(document.kinds.len(), Kind::managed_by_operators().count());
        assert_eq!(document.resources.len(), 18);
        let text = write(Revision(7), document.resources.values()).unwrap();
        let document = Document { revision: Some(Revision(7)), ..document };
        assert_eq!(Document::parse(&text).unwrap(), document, "{text}");
        let problems = Document::parse("revision = \"seven\"\n").unwrap_err();
        assert!(problems[0].starts_with("line 1: revision: "), "{problems:?}");
    }

    #[test]
    fn every_problem_is_named_with_its_line() {
        let text = "[[tenant]]\nname = \"acme\"\nrpm = 5\n\n[[tenant]]\nname = \"beta\"\nlimits.requests_per_minute = \"many\"\n\n\
                    [[key]]\ntenant = \"acme\"\n\n[[tenants]]\nname = \"x\"\n\n[[tenant]]\nname = \"a b\"\n\n\
                    [model]\nname = \"m\"\n\n[[drain]]\nscope = \"a\"\n[[drain]]\nscope = \"a\"\n";
        let problems = Document::parse(text).unwrap_err();
        let expected = [
            ("line 3: ", "unknown field `rpm`"),
            (
                "line 7: [[tenant]] limits.requests_per_minute: ",
                "string \"many\", expected a whole number from 0",
            ),
            ("line 9: ", "missing field `id`"),
            ("line 12: ", "unknown kind tenants"),
            ("line 16: [[tenant]] name: ", "must match"),
            ("line 18: ", "[[model]]"),
            ("line 23: ", "drain/a appears twice"),
        ];
        assert_eq!(problems.len(), expected.len(), "{problems:#?}");
        for (problem, (begins, has)) in problems.iter().zip(expected) {
            assert!(problem.starts_with(begins) && problem.contains(has), "{problem}");
        }
    }

    #[test]
    fn a_nodes_fields_depend_on_its_kind() {
        let problem = |fields: &str| {
            Document::parse(&format!("[[node]]\nnode = \"us-east/n1\"\nzone = \"a\"\n{fields}")).unwrap_err()
        };
        let server = "kind = \"openai\"\nbase_url = \"http://vllm:8000/v1\"\nmodels = [\"m\"]\n";
        assert!(Document::parse(&format!("[[node]]\nnode = \"r/n\"\nzone = \"a\"\n{server}")).is_ok());
        for (fields, expected) in [
            ("server_name = \"n1\"\n", "missing field `ingress`"),
            ("kind = \"openai\"\nmodels = [\"m\"]\n", "missing field `base_url`"),
            ("kind = \"triton\"\n", "unknown variant `triton`"),
            (&format!("{server}ingress = \"127.0.0.1:1\"\n"), "kind openai has no field `ingress`"),
            (
                "ingress = \"127.0.0.1:1\"\nserver_name = \"n\"\nslots = 1\n",
                "kind agent has no field `slots`",
            ),
            ("kind = \"openai\"\nbase_url = \"vllm:8000\"\n", "must begin with http:// or https://"),
        ] {
            let problems = problem(fields);
            assert!(problems.iter().any(|problem| problem.contains(expected)), "{fields}: {problems:?}");
        }
    }

    #[test]
    fn several_syntax_errors_are_named_at_once() {
        let problems = Document::parse("[[tenant]]\nname = \n\n[[key]\nid = 1\n").unwrap_err();
        assert!(problems.len() >= 2, "{problems:?}");
        assert!(problems[0].starts_with("line 2"), "{problems:?}");
    }

    #[test]
    fn lines_of_comments_become_spaces_except_in_strings() {
        let text = "\u{feff}# \u{e9}\r\na = '''\n#\n\n''' # b\n\n # c\nd = 1";
        assert_eq!(with_empty_lines_as_spaces(text), "\u{feff}      a = '''\n#\n\n''' # b\n      d = 1");
    }

    #[test]
    fn a_kind_may_be_empty() {
        let document = Document::parse("tenant = []\n").unwrap();
        assert_eq!(document.kinds, BTreeSet::from([Kind::Tenant]));
        assert!(document.resources.is_empty());
    }
}
