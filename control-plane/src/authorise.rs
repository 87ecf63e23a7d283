//! Which roles may make which gRPC call. Calls that are not in the table are refused.

use identity::{Name, Role};
use tonic::{Request, Status};

/// One call, and the roles that may make it.
struct Rule {
    service: &'static str,
    call: &'static str,
    roles: &'static [Role],
}

const fn rule(service: &'static str, call: &'static str, roles: &'static [Role]) -> Rule {
    Rule { service, call, roles }
}

/// Checks whether the process with this certificate may make a call.
pub(crate) fn authorise(name: &Name, path: &str) -> Result<(), Status> {
    let known = path
        .strip_prefix("/rhumb.v1.")
        .and_then(|path| path.split_once('/'))
        .and_then(|(service, call)| TABLE.iter().find(|rule| rule.service == service && rule.call == call));
    match known {
        None => Err(Status::unimplemented("unknown call")),
        Some(rule) if rule.roles.contains(&name.role) => Ok(()),
        Some(rule) => {
            let (service, call) = (rule.service, rule.call);
            Err(Status::permission_denied(format!("role {} may not call {service}.{call}", name.role)))
        }
    }
}

/// The name in the caller's certificate; the listener has added it to the request.
pub(crate) fn caller<T>(request: &Request<T>) -> Result<Name, Status> {
    let name = request.extensions().get::<Name>();
    name.cloned().ok_or_else(|| Status::unauthenticated("the caller's certificate has no name"))
}

const VOTERS: &[Role] = &[Role::ControlPlane];
/// Voters too: one may ask another on behalf of an operator.
const OPERATORS: &[Role] = &[Role::Operator, Role::ControlPlane];
const SUBSCRIBERS: &[Role] = &[Role::Edge, Role::RegionAgent, Role::Operator];

const TABLE: &[Rule] = &[
    // Raft itself checks that the caller is a voter of this group.
    rule("Raft", "Meet", VOTERS),
    rule("Raft", "AppendStream", VOTERS),
    rule("Raft", "Append", VOTERS),
    rule("Raft", "Vote", VOTERS),
    rule("Raft", "PreVote", VOTERS),
    rule("Raft", "Install", VOTERS),
    rule("Raft", "Transfer", VOTERS),
    rule("Raft", "ReadIndex", VOTERS),
    rule("Raft", "Propose", VOTERS),
    rule("Intent", "Write", OPERATORS),
    rule("Intent", "Check", OPERATORS),
    rule("Intent", "Read", OPERATORS),
    rule("Intent", "Status", OPERATORS),
    rule("Cluster", "RaiseVersion", &[Role::Operator]),
    rule("Cluster", "Edges", &[Role::Operator]),
    rule("Cluster", "Voters", &Role::ALL),
    rule("Cluster", "ChangeMembers", OPERATORS),
    rule("Cluster", "Issue", &[Role::Operator]),
    // Only for members.
    rule("Cluster", "Authority", VOTERS),
    rule("Cluster", "ConfirmRestore", &[Role::Operator]),
    // It contains the key of the authority, with which its holder can act as any role.
    rule("Cluster", "Backup", &[Role::Operator]),
    rule("Watch", "Subscribe", SUBSCRIBERS),
    // Only for the node in the certificate.
    rule("Signal", "Report", &[Role::RegionAgent]),
    rule("Signal", "Pictures", &[Role::Edge, Role::Operator]),
    rule("Signal", "Heard", VOTERS),
    rule("Servers", "Report", &[Role::Edge]),
    rule("Servers", "List", &[Role::Operator]),
    // Edges call any voter, voters call the leader.
    rule("Quota", "Exchange", &[Role::Edge, Role::ControlPlane]),
    rule("Responses", "Keep", &[Role::Edge]),
    rule("Responses", "Fetch", &[Role::Edge]),
    rule("Identity", "Renew", &Role::ALL),
    // Only for the edge in the certificate.
    rule("Metering", "RollUp", &[Role::Edge]),
    rule("Metering", "Usage", OPERATORS),
    rule("Metering", "Erase", &[Role::Operator]),
];

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    fn code(role: Role, service: &str, call: &str) -> Option<Code> {
        let name = Name {
            cluster: "c1".into(),
            region: "us-east".parse().unwrap(),
            role,
            name: "n1".parse().unwrap(),
        };
        authorise(&name, &format!("/rhumb.v1.{service}/{call}")).err().map(|status| status.code())
    }

    #[test]
    fn each_role_may_make_only_its_own_calls() {
        use Role::{ControlPlane, Edge, Operator, RegionAgent};
        let expected: &[(&str, &str, &[Role])] = &[
            ("Raft", "Meet", &[ControlPlane]),
            ("Raft", "AppendStream", &[ControlPlane]),
            ("Raft", "Propose", &[ControlPlane]),
            ("Intent", "Write", &[ControlPlane, Operator]),
            ("Intent", "Read", &[ControlPlane, Operator]),
            ("Intent", "Status", &[ControlPlane, Operator]),
            ("Cluster", "RaiseVersion", &[Operator]),
            ("Cluster", "Edges", &[Operator]),
            ("Cluster", "Voters", &[ControlPlane, Edge, RegionAgent, Operator]),
            ("Cluster", "ChangeMembers", &[ControlPlane, Operator]),
            ("Cluster", "Issue", &[Operator]),
            ("Cluster", "Authority", &[ControlPlane]),
            ("Cluster", "ConfirmRestore", &[Operator]),
            ("Cluster", "Backup", &[Operator]),
            ("Watch", "Subscribe", &[Edge, RegionAgent, Operator]),
            ("Signal", "Report", &[RegionAgent]),
            ("Signal", "Pictures", &[Edge, Operator]),
            ("Signal", "Heard", &[ControlPlane]),
            ("Servers", "Report", &[Edge]),
            ("Servers", "List", &[Operator]),
            ("Quota", "Exchange", &[ControlPlane, Edge]),
            ("Identity", "Renew", &[ControlPlane, Edge, RegionAgent, Operator]),
            ("Metering", "RollUp", &[Edge]),
            ("Metering", "Usage", &[ControlPlane, Operator]),
            ("Metering", "Erase", &[Operator]),
        ];
        for (service, call, roles) in expected {
            for role in Role::ALL {
                let refused = if roles.contains(&role) { None } else { Some(Code::PermissionDenied) };
                assert_eq!(code(role, service, call), refused, "{role} {service}.{call}");
            }
        }
    }

    #[test]
    fn every_call_of_every_contract_is_in_the_table() {
        let contracts = [
            include_str!("../../proto/rhumb/v1/raft.proto"),
            include_str!("../../proto/rhumb/v1/intent.proto"),
            include_str!("../../proto/rhumb/v1/cluster.proto"),
            include_str!("../../proto/rhumb/v1/watch.proto"),
            include_str!("../../proto/rhumb/v1/signal.proto"),
            include_str!("../../proto/rhumb/v1/identity.proto"),
            include_str!("../../proto/rhumb/v1/quota.proto"),
            include_str!("../../proto/rhumb/v1/metering.proto"),
            include_str!("../../proto/rhumb/v1/responses.proto"),
        ];
        let mut calls = 0;
        for contract in contracts {
            let mut service = "";
            for line in contract.lines().map(str::trim) {
                if let Some(rest) = line.strip_prefix("service ") {
                    service = rest.trim_end_matches(" {");
                }
                if let Some(rest) = line.strip_prefix("rpc ") {
                    let call = rest.split('(').next().unwrap();
                    let is_callable = Role::ALL.into_iter().any(|role| code(role, service, call).is_none());
                    assert!(is_callable, "{service}.{call} is missing in the table");
                    calls += 1;
                }
            }
        }
        assert_eq!(calls, TABLE.len(), "the table has a rule for a call that does not exist");
    }

    #[test]
    fn unknown_calls_are_refused() {
        let nothing =
            ["", "/", "/rhumb.v1.Raft", "/rhumb.v1.Raft/", "/rhumb.v1.Raft/Vote/", "/rhumb.v2.Raft/Vote"];
        let name: Name = "spiffe://c1/us-east/control-plane/cp1".parse().unwrap();
        for path in nothing {
            assert_eq!(authorise(&name, path).unwrap_err().code(), Code::Unimplemented, "{path}");
        }
    }
}
