//! Who may make which gRPC call. Calls that are not in the table are refused.

use identity::server::Peer;
use identity::{Name, Role};
use std::sync::Arc;
use tonic::{Request, Status};
use types::access::Level::{self, Admin, Operator, Viewer};

/// One call, and who may make it.
struct Rule {
    /// `Service/Call`
    call: &'static str,
    processes: &'static [Role],
    /// The lowest level; `None` if no operator may.
    operators: Option<Level>,
}

const fn rule(call: &'static str, processes: &'static [Role], operators: Option<Level>) -> Rule {
    Rule { call, processes, operators }
}

/// Checks whether a caller may make a call. `level` is that of an operator.
pub(crate) fn authorise(role: Role, level: Option<Level>, path: &str) -> Result<(), Status> {
    let known = path.strip_prefix("/rhumb.v1.").and_then(|call| TABLE.iter().find(|rule| rule.call == call));
    let rule = known.ok_or_else(|| Status::unimplemented("unknown call"))?;
    let call = || rule.call.replace('/', ".");
    match level.zip(rule.operators) {
        Some((level, needed)) if level >= needed => Ok(()),
        Some((level, needed)) => Err(Status::permission_denied(format!(
            "{} needs level {needed}, and yours is {level}; ask an admin",
            purpose(rule.call)
        ))),
        None if rule.processes.contains(&role) => Ok(()),
        None => Err(Status::permission_denied(format!("role {role} may not call {}", call()))),
    }
}

/// What an operator means by a call that needs more than the lowest level.
fn purpose(call: &str) -> &'static str {
    match call {
        "Intent/Write" => "changing resources",
        "Cluster/RaiseVersion" => "raising the cluster version",
        "Cluster/ChangeMembers" => "changing the voters",
        "Cluster/Issue" => "issuing a certificate",
        "Cluster/ConfirmRestore" => "confirming a restore",
        "Cluster/Backup" => "taking a backup",
        "Access/Order" => "managing hosts, operators, tokens and approvals",
        "Access/Approve" => "giving an approval",
        "Access/Rotate" => "rotating the CA",
        "Processes/Log" => "reading logs",
        "Processes/TestServer" => "testing a server",
        "Processes/Lift" => "lifting a suspension",
        "Processes/Store" => "using exports of transcripts, or the files of jobs",
        "Processes/Upgrade" => "upgrading hosts",
        "Processes/HoldDrill" | "Processes/Fault" => "running a drill",
        "Uploads/Append" => "uploading files",
        "Metering/Erase" => "erasing usage",
        _ => "this",
    }
}

/// The name in the caller's certificate, or that of its API token; the listener has added it to the request.
pub(crate) fn caller<T>(request: &Request<T>) -> Result<Name, Status> {
    request.extensions().get().cloned().ok_or_else(|| Status::unauthenticated("the caller has no name"))
}

pub(crate) fn peer<T>(request: &Request<T>) -> Result<&Arc<Peer>, Status> {
    request.extensions().get().ok_or_else(|| Status::unauthenticated("the caller's certificate has no name"))
}

const NONE: &[Role] = &[];
/// Also for calls of operators, because one voter may ask another on their behalf.
const VOTERS: &[Role] = &[Role::ControlPlane];
const EDGES: &[Role] = &[Role::Edge];
const SUBSCRIBERS: &[Role] = &[Role::Edge, Role::RegionAgent, Role::Dns];
const ALL: &[Role] = &Role::OF_HOSTS;

const TABLE: &[Rule] = &[
    // Raft itself checks that the caller is a voter of this group.
    rule("Raft/Meet", VOTERS, None),
    rule("Raft/AppendStream", VOTERS, None),
    rule("Raft/Append", VOTERS, None),
    rule("Raft/Vote", VOTERS, None),
    rule("Raft/PreVote", VOTERS, None),
    rule("Raft/Install", VOTERS, None),
    rule("Raft/Transfer", VOTERS, None),
    rule("Raft/ReadIndex", VOTERS, None),
    rule("Raft/Propose", VOTERS, None),
    rule("Intent/Write", VOTERS, Some(Operator)),
    rule("Intent/Check", VOTERS, Some(Viewer)),
    rule("Intent/Read", VOTERS, Some(Viewer)),
    rule("Intent/Status", VOTERS, Some(Viewer)),
    rule("Cluster/RaiseVersion", NONE, Some(Admin)),
    rule("Cluster/Edges", VOTERS, Some(Viewer)),
    rule("Cluster/Voters", ALL, Some(Viewer)),
    rule("Cluster/ChangeMembers", VOTERS, Some(Admin)),
    rule("Cluster/Issue", NONE, Some(Admin)),
    // Only for members.
    rule("Cluster/Authority", VOTERS, None),
    rule("Cluster/Reach", VOTERS, None),
    rule("Cluster/ConfirmRestore", NONE, Some(Admin)),
    // It contains the key of the authority, with which its holder can act as any role.
    rule("Cluster/Backup", NONE, Some(Admin)),
    rule("Access/Order", NONE, Some(Admin)),
    rule("Access/Approve", NONE, Some(Operator)),
    // Only for the host in the certificate.
    rule("Access/Leave", SUBSCRIBERS, None),
    rule("Access/List", NONE, Some(Viewer)),
    rule("Access/Audit", NONE, Some(Viewer)),
    rule("Access/Rotate", NONE, Some(Admin)),
    rule("Access/Link", NONE, Some(Viewer)),
    rule("Processes/Attend", ALL, None),
    rule("Processes/List", &[Role::ControlPlane, Role::Dns], Some(Viewer)),
    // Name servers only get the round trips that edges have measured.
    rule("Processes/Page", &[Role::Dns], Some(Viewer)),
    // Engines of other makers may log prompts.
    rule("Processes/Log", NONE, Some(Operator)),
    // It spends tokens.
    rule("Processes/TestServer", NONE, Some(Operator)),
    rule("Processes/Lift", NONE, Some(Operator)),
    rule("Processes/Store", NONE, Some(Admin)),
    rule("Processes/Upgrade", NONE, Some(Admin)),
    rule("Processes/HoldDrill", NONE, Some(Admin)),
    rule("Processes/Fault", NONE, Some(Admin)),
    // Only for the host in the certificate.
    rule("Processes/FollowFault", ALL, None),
    rule("Watch/Subscribe", SUBSCRIBERS, Some(Viewer)),
    // Only for the node in the certificate.
    rule("Signal/Report", &[Role::RegionAgent], None),
    // Voters ask for the admin API, to see whether a drain has finished.
    rule("Signal/Pictures", &[Role::Edge, Role::ControlPlane], Some(Viewer)),
    rule("Signal/Heard", VOTERS, None),
    // Only for the host in the certificate.
    rule("Fleet/Report", &[Role::Edge, Role::RegionAgent], None),
    rule("Fleet/Show", NONE, Some(Viewer)),
    rule("Servers/Report", EDGES, None),
    rule("Servers/List", NONE, Some(Viewer)),
    // Edges call any voter, voters call the leader.
    rule("Quota/Exchange", &[Role::Edge, Role::ControlPlane], None),
    rule("Quota/Pay", EDGES, None),
    rule("Responses/Keep", &[Role::Edge, Role::ControlPlane], None),
    // Voters only learn whether it has restarted.
    rule("Responses/Fetch", &[Role::Edge, Role::ControlPlane], None),
    rule("Uploads/Append", NONE, Some(Operator)),
    // Only agents serve it.
    rule("Files/Find", NONE, None),
    rule("Files/Read", &[Role::RegionAgent, Role::Edge], None),
    rule("Identity/Renew", ALL, Some(Viewer)),
    // Only for the edge in the certificate.
    rule("Metering/RollUp", EDGES, None),
    // Edges only for one tenant at a time.
    rule("Metering/Usage", &[Role::Edge, Role::ControlPlane], Some(Viewer)),
    rule("Metering/Spending", &[Role::ControlPlane], Some(Viewer)),
    rule("Metering/Keys", NONE, Some(Viewer)),
    rule("Metering/Erase", NONE, Some(Admin)),
];

#[cfg(test)]
mod tests {
    use super::*;
    use std::fmt::Write;
    use tonic::Code;

    /// Tries every call of every contract as every caller. The result is the table that the documentation links to.
    #[test]
    fn every_call_is_allowed_as_documented() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut calls = Vec::new();
        for contract in root.join("proto/rhumb/v1").read_dir().unwrap() {
            let (contract, mut service) = (std::fs::read_to_string(contract.unwrap().path()).unwrap(), "");
            for line in contract.lines().map(str::trim) {
                service = line.strip_prefix("service ").map_or(service, |rest| rest.trim_end_matches(" {"));
                calls.extend(
                    line.strip_prefix("rpc ")
                        .map(|rest| format!("{service}/{}", rest.split('(').next().unwrap())),
                );
            }
        }
        calls.sort();
        assert_eq!(calls.len(), TABLE.len(), "the table and the contracts must have the same calls");
        let mut table =
            "| Call | voter | edge | agent | dns | viewer | operator | admin |\n|---|---|---|---|---|---|---|---|\n"
                .to_owned();
        for call in calls {
            write!(table, "| {call} |").unwrap();
            let operators = Level::ALL.map(|level| (Role::Operator, Some(level)));
            for (role, level) in Role::OF_HOSTS.map(|role| (role, None)).into_iter().chain(operators) {
                table += match authorise(role, level, &format!("/rhumb.v1.{call}"))
                    .map_err(|status| status.code())
                {
                    Ok(()) => " ✓ |",
                    Err(Code::PermissionDenied) => " |",
                    Err(code) => panic!("{call}: {code}"),
                };
            }
            table.push('\n');
        }
        let page = std::fs::read_to_string(root.join("proto/rights.md")).unwrap_or_default();
        assert!(page.ends_with(&table), "proto/rights.md must end with:\n{table}");
    }

    #[test]
    fn a_denial_says_what_the_operator_has_tried() {
        for rule in TABLE.iter().filter(|rule| rule.operators > Some(Viewer)) {
            assert_ne!(purpose(rule.call), "this", "{}", rule.call);
        }
    }

    #[test]
    fn unknown_calls_are_refused() {
        let nothing =
            ["", "/", "/rhumb.v1.Raft", "/rhumb.v1.Raft/", "/rhumb.v1.Raft/Vote/", "/rhumb.v2.Raft/Vote"];
        for path in nothing {
            assert_eq!(
                authorise(Role::ControlPlane, None, path).unwrap_err().code(),
                Code::Unimplemented,
                "{path}"
            );
        }
    }
}
