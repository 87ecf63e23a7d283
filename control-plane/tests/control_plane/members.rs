//! Operators change who belongs to the control plane.

use crate::world::{World, edge, name, operator, put, tenant};
use client::Operator;
use client::operator::OperatorError;
use client::operator::members::{AddMember, Change, ClusterMember};
use control_plane::{File, VoterEntry};
use identity::{Authority, Role};
use kit::ca::CLUSTER;
use kit::{eventually, free_addresses};
use proto::v1;
use proto::v1::cluster_client::ClusterClient;
use tokio::net::{TcpSocket, TcpStream};
use tonic::Code;

const NEW: &str = "cp4";

fn operator_of(world: &World) -> Operator {
    Operator::new(world.dialer(&operator()), vec![world.address(0), world.address(1)])
}

async fn member(operator: &Operator, id: u64) -> Option<ClusterMember> {
    operator.members().await.unwrap().members.into_iter().find(|member| member.id == id)
}

async fn refused(operator: &Operator, change: Change) -> String {
    match operator.change_members(change).await {
        Err(OperatorError::Denied(status)) => status.message().to_owned(),
        changed => panic!("{changed:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_voter_is_replaced_by_a_new_host() {
    let mut world = World::with_voters(3, |_| {}).await;
    let operator = operator_of(&world);
    operator.raise_version().await.unwrap();
    world.put([tenant("acme", 1)]).await;
    world.kill(2).await;
    eventually("the loss is noticed", async || {
        member(&operator, 3).await.is_some_and(|member| member.lag.is_none())
    })
    .await;
    let remove = refused(&operator, Change::Remove(2)).await;
    assert!(remove.contains("no majority") && remove.contains("ap-south/cp3"), "{remove}");

    let name = name(Role::ControlPlane, "ap-south", NEW);
    let [listen, admin] = free_addresses();
    let members = operator.members().await.unwrap();
    let add = AddMember {
        id: members.next_id,
        region: name.region.to_string(),
        name: NEW.to_owned(),
        address: listen.to_string(),
        stays_learner: false,
        replaces: 3,
    };
    let taken = AddMember { name: "cp1".to_owned(), region: "us-east".to_owned(), ..add.clone() };
    let taken = refused(&operator, Change::Add(taken)).await;
    assert!(taken.contains("us-east/cp1 is a member already"), "{taken}");
    let issued = operator.issue(&name).await.unwrap();
    operator.change_members(Change::Add(add.clone())).await.unwrap();
    operator.change_members(Change::Add(add.clone())).await.expect("the same change again");
    let late = AddMember { name: "cp5".to_owned(), ..add.clone() };
    let late = refused(&operator, Change::Add(late)).await;
    assert!(late.contains("another operator"), "{late}");

    let directory = world.dir().join("new");
    issued.identity.create(&directory.join("identity"), &issued.authority).unwrap();
    control_plane::create_joining(&directory.join("data"), CLUSTER, add.id).unwrap();
    std::fs::create_dir(directory.join("authority")).unwrap();
    let first = world.file(0).clone();
    let (region, server_name) = (name.region.clone(), name.host_name());
    let own = VoterEntry { id: add.id, region: region.clone(), address: listen.into(), server_name };
    let file = File {
        region,
        name: name.name.clone(),
        id: add.id,
        listen,
        admin,
        identity: directory.join("identity"),
        data: directory.join("data"),
        authority: Some(directory.join("authority")),
        // It learns of the others from one of them.
        voters: vec![first.voters[0].clone(), own],
        ..first
    };
    let new = world.add(file);
    world.start_again(new).await;
    eventually("the new voter has the place of the lost one", async || {
        let members = operator.members().await.unwrap().members;
        let voters: Vec<u64> = members.iter().filter(|member| member.votes).map(|member| member.id).collect();
        voters == [1, 2, add.id] && members.len() == 3
    })
    .await;
    eventually("it can sign certificates", async || Authority::is_in(&directory.join("authority"))).await;

    // Two of the three voters can change something, and clients find the new one.
    let listed = ClusterClient::new(world.channel(new, &edge(1))).voters(v1::VotersRequest {}).await.unwrap();
    let listed = listed.into_inner().members;
    assert!(listed.iter().any(|member| member.name == NEW && member.address == listen.to_string()));
    world.kill(1).await;
    operator.write(vec![put(tenant("after", 1))], false).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_moves_and_an_unreachable_host_is_not_added() {
    let world = World::with_voters(3, |_| {}).await;
    let operator = operator_of(&world);
    operator.raise_version().await.unwrap();
    for id in [2, 3, 1] {
        eventually("the voter leads both groups", async || {
            let _ = operator.change_members(Change::Lead(id)).await;
            let members = operator.members().await.unwrap();
            (members.leader, members.metering_leader) == (id, id)
        })
        .await;
    }
    // A listener whose queue is full answers no further connection.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(0).unwrap();
    let silent = listener.local_addr().unwrap();
    let _first = TcpStream::connect(silent).await.unwrap();
    let members = operator.members().await.unwrap();
    let add = AddMember {
        id: members.next_id,
        region: "us-east".to_owned(),
        name: NEW.to_owned(),
        address: silent.to_string(),
        stays_learner: true,
        replaces: 0,
    };
    let unreachable = refused(&operator, Change::Add(add)).await;
    assert!(unreachable.contains(&format!("does not reach {silent}")), "{unreachable}");
    assert_eq!(operator.members().await.unwrap().members.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_members_get_the_certificate_authority() {
    let world = World::start().await;
    let ask = async |name: &str| {
        let name = crate::world::name(Role::ControlPlane, "us-east", name);
        ClusterClient::new(world.channel(0, &name)).authority(v1::AuthorityRequest {}).await.map(drop)
    };
    assert_eq!(ask("cp9").await.unwrap_err().code(), Code::PermissionDenied);
    ask("cp1").await.unwrap();
}
