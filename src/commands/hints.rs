//! Adds to the errors of the library what to type next.

use super::node::inspect;
use identity::refusal;
use operator::error::{Changed, Conflict, Failure, Invalid, Unknown};
use operator::{Error, context};
use outbound::ConnectError;
use outbound::probe::ProbeError;
use std::collections::BTreeSet;
use terminal::failure::{Problems, WrongUsage};
use types::ModelName;
use types::intent::{Fault, Reason, ResourceId};

/// Other errors stay as they are.
pub fn explain(error: anyhow::Error) -> anyhow::Error {
    let next = match error.downcast_ref() {
        Some(error) => next_steps(error),
        None => {
            let for_server = error.downcast_ref().and_then(for_server).map(str::to_owned);
            Vec::from_iter(error.downcast_ref().and_then(for_context).or(for_server))
        }
    };
    let problems = match error.downcast_ref() {
        Some(Error::Rejected(faults)) => faults.iter().map(ToString::to_string).collect(),
        Some(Error::Unknown(Unknown::Resources(ids))) => {
            ids.iter().map(|id| format!("{id}: not found")).collect()
        }
        Some(Error::Conflict(Conflict::Outdated { changed, removed })) => [&changed[..], removed].concat(),
        Some(Error::Invalid(Invalid::Selection(_))) => return WrongUsage(error.to_string()).into(),
        Some(Error::Invalid(Invalid::EmptyPeriod { from, to })) => {
            return WrongUsage(format!("--since {from} must be before --until {to}")).into();
        }
        _ => vec![format!("{error:#}")],
    };
    if next.is_empty() { error } else { Problems { problems, next }.into() }
}

fn next_steps(error: &Error) -> Vec<String> {
    let step = match error {
        Error::Rejected(faults) => {
            return Vec::from_iter(faults.iter().map(next_step).collect::<BTreeSet<_>>());
        }
        Error::Unavailable { uncertain, .. } => {
            let check = uncertain.map(|changed| match changed {
                Changed::Resources => "rhumb get",
                Changed::Members => "rhumb cluster voter list",
                Changed::Access => "rhumb access audit list",
            });
            let check = check
                .map(|it| format!("the change may have been made; check with `{it}` before you try again"));
            return [STATUS.to_owned()].into_iter().chain(check).collect();
        }
        Error::NotFound(ResourceId::Rollout(_)) => "`rhumb rollout list` shows the models that have had one",
        Error::NotFound(id) => &format!("`rhumb get {}` lists what exists", id.kind()),
        Error::AwaitsApproval { id } => {
            &format!("a second operator must run `rhumb access approval give {id}`")
        }
        Error::Conflict(Conflict::Outdated { changed, removed }) => {
            let steps = [
                (true, "nothing was changed; run `rhumb get` again and edit the new file"),
                (!changed.is_empty(), "or remove `revision` from the file, to overwrite the other changes"),
                (!removed.is_empty(), "or add `--restore`, to bring back what was removed"),
            ];
            return steps
                .into_iter()
                .filter(|(applies, _)| *applies)
                .map(|(_, step)| step.to_owned())
                .collect();
        }
        Error::Conflict(Conflict::PolicyOfOthers { policy, .. } | Conflict::SharedPolicy { policy, .. }) => {
            &format!("`rhumb get policy/{policy}` prints it as a file; change it for all with `rhumb apply`")
        }
        Error::Conflict(Conflict::StillServed { model, is_deployed, servers }) => {
            let deployment = is_deployed.then(|| format!("`rhumb deployment remove {model}`"));
            let servers = servers.iter().map(|node| format!("`rhumb node remove {node}`"));
            &format!("first run {}", Vec::from_iter(deployment.into_iter().chain(servers)).join(", "))
        }
        Error::Conflict(Conflict::NotScaled(model)) => {
            &format!("`rhumb deployment set {model} --max 10` turns autoscaling on")
        }
        Error::Conflict(Conflict::InRollout { model, .. }) => &format!(
            "wait for it with `rhumb rollout show {model} --wait`, or end it with `rhumb rollout abort {model}`"
        ),
        Error::Conflict(Conflict::RolloutEnded { model, .. }) => {
            &format!("`rhumb rollout show {model}` shows how; start a new one to change the version")
        }
        Error::Conflict(Conflict::NotRunning { model, .. }) => {
            &format!("`rhumb model show {model}` shows where it runs; its first version needs no rollout")
        }
        Error::Conflict(Conflict::ScalingPaused(model)) => {
            &format!("`rhumb deployment resume {model}` resumes it")
        }
        Error::Conflict(Conflict::StatesOther { .. }) => {
            "add the server as one node for each model, with `--name`"
        }
        Error::Conflict(Conflict::KeyInUse(_)) => {
            "`rhumb domain check` shows what the parent zone needs; `--force` risks that the name does not resolve"
        }
        Error::Conflict(Conflict::LosesName { certificate, .. }) => &format!(
            "keep both by giving another of its names as --name, or run `rhumb domain tls remove {certificate}` first"
        ),
        Error::Conflict(Conflict::Published(_)) => "turn DNSSEC on at that provider",
        Error::Invalid(Invalid::WhichDomain(_)) => "give it after the command, or with --domain for a weight",
        Error::Invalid(Invalid::Certificate(_)) => {
            "the argument is the chain, the server's own certificate first, and --key has its key; both in PEM"
        }
        Error::Conflict(Conflict::Ordered(name)) => {
            &format!("stop that with `rhumb domain set {name} --acme none`, or give another --name")
        }
        Error::Conflict(Conflict::Frozen(_)) => "`rhumb rollout unfreeze` ends the freeze",
        Error::Conflict(Conflict::NodeName(_)) => "choose another `--name`",
        Error::Conflict(Conflict::NotPackaged(_)) => {
            "upgrade it manually, or name the other hosts with --host"
        }
        Error::Conflict(Conflict::VoterBehind(_)) => {
            "`rhumb status` shows which; when all are well, run this again"
        }
        Error::Failed(Failure::Upgrade { .. }) => {
            "later hosts were not touched; `journalctl -u 'rhumb-*'` on that host says more"
        }
        Error::Unknown(unknown) => return Vec::from_iter(for_unknown(unknown)),
        Error::Invalid(invalid) => return Vec::from_iter(for_invalid(invalid)),
        Error::NeedsUpgrade(problem) if !problem.contains("raise-version") => {
            "update them with `rhumb host upgrade`; `rhumb host list` shows their releases"
        }
        _ => return Vec::new(),
    };
    vec![step.to_owned()]
}

fn for_unknown(unknown: &Unknown) -> Option<String> {
    Some(String::from(match unknown {
        Unknown::Resources(_) => "`rhumb get` lists everything that exists",
        Unknown::Usage { .. } => {
            "`rhumb tenant list` lists tenants; `rhumb usage --by tenant --since DAY` lists those with usage"
        }
        Unknown::Version { model, .. } | Unknown::VersionName { model, .. } => {
            return Some(format!("`rhumb model show {model}` shows its versions"));
        }
        Unknown::Member(_) => "`rhumb cluster voter list` shows all members",
        Unknown::Host(_) => "`rhumb host list` shows all hosts",
        Unknown::Domain => "`rhumb domain set api.example.com` sets one up",
        Unknown::Edge => "`rhumb host list` shows all hosts; `explain --edge` asks an edge directly",
        Unknown::Joined(_) => "`rhumb host list` shows all hosts, and --roles sets the roles of a new one",
        Unknown::Request(_) => "`rhumb access approval list` shows all requests",
        Unknown::JoinToken(_) => "`rhumb access token list` shows all tokens",
        Unknown::AtEdges(_) => return None,
    }))
}

fn for_invalid(invalid: &Invalid) -> Option<String> {
    Some(String::from(match invalid {
        Invalid::Version { model, versions } if versions.is_empty() => {
            return Some(format!("add one with `rhumb model add {model} DIR`"));
        }
        Invalid::Version { versions, .. } => {
            let listed: String = versions.iter().map(|version| format!("\n    {version}")).collect();
            return Some(format!("choose one with `--version`:{listed}"));
        }
        Invalid::NoPlacements(_) => "choose where it runs with `--regions`",
        Invalid::NoMaximum(_) => {
            "add `--max N` for autoscaling, or give each region a number per node: `--regions us-east=2`"
        }
        Invalid::NotPlaced { .. } => "add the region to `--regions`, or leave it out of `--price`",
        Invalid::NotListed { .. } | Invalid::ModelsToOffer(_) | Invalid::ModelName(_) => {
            "name the models with `--model NAME`, or `--model NAME=SERVED` to offer one under another name"
        }
        Invalid::ModelOfVersion(_) => "name that one with `--model`",
        Invalid::NoRegion | Invalid::NoZone(_) => {
            "name it with `--region`; `rhumb get zone` lists regions and zones"
        }
        Invalid::NotAServer(_) => {
            "name a server, as `rhumb status` lists them; `rhumb drill load` sends requests to built-in engines"
        }
        Invalid::ModelToTest { models, .. } => {
            let names: Vec<_> = models.iter().map(ModelName::as_str).collect();
            return Some(format!("name one with `--model`: {}", names.join(", ")));
        }
        _ => return None,
    }))
}

fn for_server(error: &inspect::Error) -> Option<&'static str> {
    Some(match error {
        inspect::Error::Unencrypted(_) => "use https://, or a private IP address",
        inspect::Error::Trust(_) => return None,
        inspect::Error::Unreachable(_, ProbeError::Connect(_, ConnectError::Tls(_))) => {
            "check that the server speaks TLS, and that this host and the edges trust its CA; SSL_CERT_FILE must name a \
             readable PEM file if it is set"
        }
        inspect::Error::Unreachable(..) => {
            "check the URL, and that the server is up; vLLM refuses connections until it has loaded its model"
        }
        inspect::Error::NoModels(_) => {
            "check the URL; a server without such a list can be added with `rhumb apply`"
        }
        inspect::Error::NoKey(..) => "add `--key-file FILE`",
        inspect::Error::WrongKey(..) => "check the file in `--key-file`",
        inspect::Error::Busy(..) => "try again later",
        inspect::Error::NotServing(.., condition) => condition.advice()?,
    })
}

fn for_context(error: &context::Error) -> Option<String> {
    Some(match error {
        context::Error::NotFound(_) => {
            "start a sandbox with `rhumb up`, get credentials for a cluster with `rhumb login`, or give a context file \
             with `--context`"
                .to_owned()
        }
        context::Error::Certificate { fault: refusal::Fault::NotYetValid(_), .. } => {
            "check the clock of this host".to_owned()
        }
        context::Error::Certificate { operator, .. } => format!(
            "ask an admin to run `rhumb access operator invite {operator}`; on the host of a voter, `rhumb login` with sudo needs no token"
        ),
        _ => return None,
    })
}

/// What to do about a rejected change.
fn next_step(fault: &Fault) -> String {
    let subject = &fault.subject;
    match &fault.reason {
        Reason::Exists => format!("`rhumb get {subject}` shows it; change it with `rhumb apply`"),
        Reason::Removed { .. } => {
            "nothing was changed; `rhumb apply --restore` brings it back from a file that contains it"
                .to_owned()
        }
        Reason::Stale { .. } => {
            format!("it was changed in the meantime; check it with `rhumb get {subject}` and try again")
        }
        Reason::NotFound => {
            let kind = subject.split('/').next().unwrap_or_default();
            format!("`rhumb get {kind}` lists what exists")
        }
        Reason::Unknown { id } => {
            let kind = id.split('/').next().unwrap_or_default();
            format!("`rhumb get {kind}` lists what exists; if {id} is right, create it first")
        }
        Reason::InUse { by, .. } => format!("nothing was changed; change or remove {by} first"),
        Reason::TooMany { .. } if fault.field == "changes" => {
            "nothing was changed; `rhumb apply --in-parts` takes more".to_owned()
        }
        Reason::Immutable if subject.starts_with("version/") => {
            format!("nothing was changed; versions are immutable, see `rhumb get {subject}`")
        }
        Reason::Shrink { .. } => "nothing was changed; to remove this much, add `--expect-shrink`".to_owned(),
        Reason::Contradicts { .. } => "nothing was changed; correct one of the two and try again".to_owned(),
        Reason::Missing
        | Reason::Malformed { .. }
        | Reason::OutOfRange { .. }
        | Reason::Zero
        | Reason::Duplicate
        | Reason::Taken { .. }
        | Reason::Immutable
        | Reason::TooMany { .. }
        | Reason::Denied { .. }
        | Reason::OldSequence { .. } => "nothing was changed; correct it and try again".to_owned(),
    }
}

const STATUS: &str = "`rhumb status`, with the same `--context` or `--data`, shows which voters respond; requests are \
                    served without them";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_is_named_and_each_next_step_once() {
        let fault = |field: &str, reason| Fault {
            subject: "tenant/acme".to_owned(),
            field: field.to_owned(),
            reason,
        };
        let error = explain(
            Error::Rejected(vec![
                fault("limits.requests_per_minute", Reason::OutOfRange { value: 0, least: 1, most: 9 }),
                fault("limits.tokens_per_minute", Reason::OutOfRange { value: 0, least: 1, most: 9 }),
                fault("policy", Reason::Unknown { id: "policy/gold".to_owned() }),
            ])
            .into(),
        );
        let Problems { problems, next } = error.downcast_ref().unwrap();
        assert_eq!(problems[0], "tenant/acme: limits.requests_per_minute: 0 is not between 1 and 9");
        assert_eq!((problems.len(), next.len()), (3, 2));
        assert!(next.iter().any(|step| step.contains("rhumb get policy")));
    }
}
