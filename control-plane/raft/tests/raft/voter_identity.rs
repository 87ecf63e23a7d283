//! Only voters may call each other, and only one process may run as each voter.

use crate::group::{Group, Voter, copy_dir, name, tenant, within};
use client::{Dialer, VoterAddress};
use identity::Role;
use proto::v1::raft_client::RaftClient;
use tonic::{Code, Request};

#[test]
fn other_roles_of_the_cluster_are_refused() {
    let group = Group::start(10_000);
    let (voter, config) = (group.voter(1), &group.voters[0]);
    let dialer = Dialer::new(group.identity(&identity::Name { role: Role::Edge, ..name(2) }));
    let to = VoterAddress { address: config.address.clone(), server_name: config.server_name.clone() };
    let call = |headers: &'static [(&'static str, &'static str)]| {
        let channel = |dialer: &Dialer| RaftClient::new(dialer.channel(&to));
        let ask = async {
            let mut request = Request::new(proto::v1::VoteRequest::default());
            for (key, value) in headers {
                request.metadata_mut().insert(*key, value.parse().unwrap());
            }
            channel(&dialer).vote(request).await
        };
        within(voter, "a reply", ask).unwrap_err().code()
    };
    let as_voter = &[
        ("rhumb-cluster", "c1"),
        ("rhumb-member", "2"),
        ("rhumb-to", "1"),
        ("rhumb-boot", "1-0000000000000001"),
    ];
    assert_eq!(call(as_voter), Code::PermissionDenied);
    assert_eq!(call(&[]), Code::InvalidArgument);
    // The other group checks the same, and there is no third one.
    let metering_calls: &[_] = &[
        ("rhumb-group", "metering"),
        ("rhumb-cluster", "c1"),
        ("rhumb-member", "2"),
        ("rhumb-to", "1"),
        ("rhumb-boot", "1-0000000000000001"),
    ];
    assert_eq!(call(metering_calls), Code::PermissionDenied);
    assert_eq!(call(&[("rhumb-group", "quotas")]), Code::FailedPrecondition);
}

#[test]
fn copy_of_a_running_voter_stops_and_the_voter_stays() {
    let mut group = Group::start(10_000);
    group.voter(1).write_surely(tenant(1, 1, "first"));
    // The directory of a stopped voter is copied, and both copies are started.
    let twin = group.follower();
    group.kill(twin);
    let copy = group.data(9);
    copy_dir(&group.data(twin), &copy);
    group.restart(twin);
    group.voter(twin).catch_up();
    let mut options = group.options(twin);
    options.data = copy;
    let second = Voter::start(options, "127.0.0.1:0".parse().unwrap(), &group.identity(&name(twin))).unwrap();
    let why = within(&second, "the failure of the copy", second.raft.failed());
    assert!(why.contains("is older than its last run"), "{why}");
    group.voter(twin).write_surely(tenant(1, 2, "second"));
    group.voter(twin).catch_up();
}
