//! Converts nodes.

use super::{aliases, aliases_wire, choice, choice_wire, optional, short, text};
use crate::bad::{BadMessage, parse, parse_all, required};
use crate::v1;
use std::sync::Arc;
use types::ServerKey;
use types::intent::{Agent, Hosted, Launch, Location, Node, NodeKey, NodeKind, OpenAiServer, Supervision};

impl From<&Node> for v1::Node {
    fn from(Node { key, zone, kind }: &Node) -> Self {
        let mut wire = Self {
            region: key.region.to_string(),
            name: key.node.to_string(),
            zone: zone.to_string(),
            ingress: String::new(),
            server_name: String::new(),
            openai: None,
            public_ingress: None,
            dials_out: false,
        };
        match kind {
            NodeKind::Agent(Agent { ingress, server_name, public_ingress, dials_out }) => {
                (wire.public_ingress, wire.dials_out) = (text(public_ingress), *dials_out);
                wire.ingress = ingress.to_string();
                wire.server_name = server_name.clone();
            }
            NodeKind::OpenAi(server) => {
                wire.openai = Some(v1::OpenAiServer {
                    base_url: server.base_url().map_or(NO_URL, |url| url.as_str()).to_owned(),
                    models: server.models.iter().map(ToString::to_string).collect(),
                    slots: server.slots,
                    secret: server.secret.as_ref().map(ToString::to_string),
                    served_as: aliases_wire(&server.served_as),
                    key: server.key.as_ref().map(|key| key.reveal().unwrap_or_default().to_owned()),
                    hosted: server.hosted().map(hosted_wire),
                    dialect: choice_wire(server.dialect),
                    quirks: server.quirks.clone(),
                    version: text(&server.version),
                    role: text(&server.role),
                    from_tokens: server.from_tokens,
                    bootstrap_port: server.bootstrap_port.map(u32::from),
                });
            }
        }
        wire
    }
}

impl TryFrom<v1::Node> for Node {
    type Error = BadMessage;

    fn try_from(wire: v1::Node) -> Result<Self, BadMessage> {
        Ok(Self {
            key: NodeKey { region: parse("region", &wire.region)?, node: parse("name", &wire.name)? },
            zone: parse("zone", &wire.zone)?,
            kind: match wire.openai {
                Some(wire) => NodeKind::OpenAi(server(wire).map_err(|bad| bad.within("openai"))?),
                None => NodeKind::Agent(Agent {
                    ingress: parse("ingress", &wire.ingress)?,
                    server_name: wire.server_name,
                    public_ingress: wire.public_ingress.map(|it| parse("public_ingress", &it)).transpose()?,
                    dials_out: wire.dials_out,
                }),
            },
        })
    }
}

fn server(wire: v1::OpenAiServer) -> Result<OpenAiServer, BadMessage> {
    Ok(OpenAiServer {
        location: match wire.hosted {
            Some(wire) => Location::Hosted(Arc::new(hosted(wire).map_err(|bad| bad.within("hosted"))?)),
            None => Location::Url(parse("base_url", &wire.base_url)?),
        },
        models: parse_all("models", &wire.models)?,
        slots: wire.slots,
        secret: wire.secret.map(|secret| parse("secret", &secret)).transpose()?,
        served_as: aliases("served_as", &wire.served_as)?.into(),
        key: match wire.key.as_deref() {
            None => None,
            Some("") => Some(ServerKey::Hidden),
            Some(key) => Some(key.parse().map_err(|bad| BadMessage::malformed("key", bad))?),
        },
        dialect: choice("dialect", wire.dialect)?,
        quirks: wire.quirks,
        version: optional("version", wire.version)?,
        role: optional("role", wire.role)?,
        from_tokens: wire.from_tokens,
        bootstrap_port: wire.bootstrap_port.map(|port| short("bootstrap_port", port)).transpose()?,
    })
}

fn hosted_wire(hosted: &Hosted) -> v1::Hosted {
    use v1::hosted::Supervision as Wire;
    let supervision = match &hosted.supervision {
        Supervision::Attach(address) => Wire::Attach(address.to_string()),
        Supervision::Launch(launch) => Wire::Launch(v1::Launch {
            engine: launch.engine.to_string(),
            args: launch.args.clone(),
            env: aliases_wire(&launch.env),
            start_seconds: launch.start_seconds,
            hang_seconds: launch.hang_seconds,
        }),
    };
    v1::Hosted { agent: hosted.agent.to_string(), supervision: Some(supervision) }
}

fn hosted(wire: v1::Hosted) -> Result<Hosted, BadMessage> {
    use v1::hosted::Supervision as Wire;
    let supervision = match required("supervision", wire.supervision)? {
        Wire::Attach(address) => Supervision::Attach(parse("attach", &address)?),
        Wire::Launch(launch) => Supervision::Launch(Launch {
            engine: parse("launch.engine", &launch.engine)?,
            args: launch.args,
            env: launch.env.into_iter().map(|variable| (variable.from, variable.to)).collect(),
            start_seconds: launch.start_seconds,
            hang_seconds: launch.hang_seconds,
        }),
    };
    Ok(Hosted { agent: parse("agent", &wire.agent)?, supervision })
}

/// Names below `invalid` never resolve (RFC 6761).
const NO_URL: &str = "http://hosted.invalid";
