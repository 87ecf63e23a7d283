use super::*;
use clap::Parser;
use sandbox::layout::{Layout, Role};

#[derive(Debug, Parser)]
struct Line {
    #[command(subcommand)]
    config: ConfiguredRole,
}

const VOTERS: &str = "--member 1:us-east/c1=10.0.0.4:7001 --member 2:eu-west/c1=10.1.0.4:7001 \
    --member 3:ap-south/c1=10.2.0.4:7001";
const EDGE: &str = "edge --region eu-west --name e1";
const AGENT: &str = "region-agent --region ap-south --zone a --node n1";
const VOTER: &str = "control-plane --region us-east --name c1";

fn typed(line: &str) -> Result<ConfiguredRole, clap::Error> {
    Line::try_parse_from(["config"].into_iter().chain(line.split_whitespace())).map(|line| line.config)
}

fn text(line: &str) -> String {
    typed(line).unwrap_or_else(|error| panic!("{line}: {error}")).text().unwrap()
}

/// The error for a command line that clap accepts.
fn rejected(line: &str) -> String {
    let error = typed(line).unwrap_or_else(|error| panic!("{line}: {error}")).text().unwrap_err();
    let WrongUsage(words) = error.downcast_ref().expect("wrong usage, which exits with 2");
    words.clone()
}

/// To accept intended changes, print the files again with the commands below.
#[test]
fn generated_files_match_the_golden_files() {
    assert_eq!(text(&format!("{EDGE} {VOTERS}")), include_str!("golden/edge.toml"));
    assert_eq!(text(&format!("{AGENT} {VOTERS}")), include_str!("golden/region-agent.toml"));
    assert_eq!(text(&format!("{VOTER} {VOTERS}")), include_str!("golden/control-plane.toml"));
}

#[test]
fn all_options_appear_in_the_file() {
    let common = format!("{VOTERS} --dial 10.0.0.4=192.168.0.4 --identity /i --data /d --admin 10.0.0.5:1");
    let edge: ::edge::File = toml::from_str(&text(&format!(
        "{EDGE} {common} --listen 10.0.0.5:80 --tls-listen 10.0.0.5:443 --public /p --proxy-v2-from 10.0.0.9 \
         --other-edge 10.1.0.5:9101 --redis redis://10.0.0.20"
    )))
    .unwrap();
    let order = edge.control_plane.iter().map(|voter| voter.address.to_string());
    assert_eq!(order.collect::<Vec<_>>(), ["10.1.0.4:7001", "10.0.0.4:7001", "10.2.0.4:7001"]);
    assert_eq!(edge.dial_map.dialled("10.0.0.4:7001".parse().unwrap()).to_string(), "192.168.0.4:7001");
    assert_eq!((edge.identity, edge.data), ("/i".into(), "/d".into()));
    assert_eq!((edge.admin.port(), edge.listen.unwrap().port()), (1, 80));
    let tls = edge.tls.unwrap();
    assert_eq!(
        (tls.listen.port(), tls.certificate, tls.key),
        (443, "/p/cert.pem".into(), "/p/key.pem".into())
    );
    assert_eq!(edge.other_edges, ["10.1.0.5:9101".parse::<SocketAddr>().unwrap()]);
    assert_eq!(edge.quota.unwrap().redis, "redis://10.0.0.20");
    assert_eq!(edge.proxy_v2_from, ["10.0.0.9".parse().unwrap()]);

    let agent: ::region_agent::File = toml::from_str(&text(&format!(
        "{AGENT} {common} --ingress 10.0.0.5:2 --engines-listen 127.0.0.1:3 --logs /l"
    )))
    .unwrap();
    assert_eq!(
        [agent.ingress, agent.engines_listen, agent.admin].map(|address| address.to_string()),
        ["10.0.0.5:2", "127.0.0.1:3", "10.0.0.5:1"]
    );
    assert_eq!([agent.identity, agent.data, agent.logs], ["/i", "/d", "/l"].map(PathBuf::from));

    let voter: ::control_plane::File =
        toml::from_str(&text(&format!("{VOTER} {common} --authority /a --listen 10.0.0.4:7001"))).unwrap();
    assert_eq!(
        (voter.id, voter.authority, voter.listen.to_string()),
        (1, Some("/a".into()), "10.0.0.4:7001".to_owned())
    );
    assert_eq!(voter.voters.iter().map(|voter| voter.id).collect::<Vec<_>>(), [1, 2, 3]);
}

#[test]
fn https_and_the_authority_are_optional() {
    let edge: ::edge::File =
        toml::from_str(&text(&format!("{EDGE} {VOTERS} --without-tls --listen [::]:8080"))).unwrap();
    assert!(edge.tls.is_none() && edge.listen.is_some());
    let voter: ::control_plane::File =
        toml::from_str(&text(&format!("{VOTER} {VOTERS} --without-authority"))).unwrap();
    assert_eq!(voter.authority, None);
}

#[test]
fn a_sandbox_has_the_ports_of_production() {
    let host = Layout::new(0, "us-east".parse().unwrap()).hosts().next().unwrap();
    let edge: ::edge::File = toml::from_str(&text(&format!("{EDGE} {VOTERS}"))).unwrap();
    let agent: ::region_agent::File = toml::from_str(&text(&format!("{AGENT} {VOTERS}"))).unwrap();
    let voter: ::control_plane::File = toml::from_str(&text(&format!("{VOTER} {VOTERS}"))).unwrap();
    assert_eq!(edge.tls.unwrap().listen.port(), host.edge_tls().port());
    assert_eq!(edge.admin.port(), host.admin(Role::Edge).port());
    assert_eq!(agent.ingress.port(), host.agent_ingress().port());
    assert_eq!(agent.engines_listen.port(), host.engines().port());
    assert_eq!(agent.admin.port(), host.admin(Role::RegionAgent).port());
    assert_eq!(voter.admin.port(), host.admin(Role::ControlPlane).port());
}

#[test]
fn only_the_control_plane_needs_voter_ids() {
    let voters = VOTERS.replace("1:us", "us").replace("2:eu", "eu").replace("3:ap", "ap");
    assert_eq!(text(&format!("{EDGE} {voters}")), text(&format!("{EDGE} {VOTERS}")));
    assert_eq!(text(&format!("{AGENT} {voters}")), text(&format!("{AGENT} {VOTERS}")));
    let error = rejected(&format!("{VOTER} {voters}"));
    assert!(
        error.contains("us-east/c1 needs an id") && error.contains("1:us-east/c1=10.0.0.4:7001"),
        "{error}"
    );
}

#[test]
fn unusable_options_are_wrong_usage() {
    let clap_rejects = |line: &str| {
        let error = typed(line).unwrap_err();
        assert_eq!(error.exit_code(), 2, "{line}");
        error.to_string()
    };
    assert!(clap_rejects(EDGE).contains("--member"));
    assert!(clap_rejects(&format!("edge --region EU --name e1 {VOTERS}")).contains("must match"));
    assert!(clap_rejects(&format!("{EDGE} --member us-east")).contains("[ID:]REGION/NAME=HOST:PORT"));
    assert!(clap_rejects(&format!("{EDGE} {VOTERS} --without-tls")).contains("--listen"));
    assert!(clap_rejects(&format!("{EDGE} {VOTERS} --dial 10.0.0.4")).contains("two IP addresses"));

    let assert_rejected = |line: &str, words: &str| {
        let error = rejected(line);
        assert!(error.contains(words), "{line}: {error}");
    };
    for role in [EDGE, AGENT, VOTER] {
        let two = "--member 1:us-east/c1=10.0.0.4:7001 --member 2:eu-west/c1=10.1.0.4:7001";
        assert_rejected(&format!("{role} {two}"), "1, 3 or 5 voters, not 2");
        assert_rejected(
            &format!("{role} {two} --member 3:eu-west/c1=10.2.0.4:7001"),
            "eu-west/c1 is given twice",
        );
        assert_rejected(
            &format!("{role} {VOTERS} --dial ::1=::2 --dial ::1=::3"),
            "--dial: ::1 is given twice",
        );
    }
    assert_rejected(
        &format!("control-plane --region us-east --name c2 {VOTERS}"),
        "us-east/c2 is not one of the voters",
    );
    assert_rejected(
        &format!("{VOTER} {VOTERS} --listen [::]:7002"),
        "listen: is [::]:7002, but 10.0.0.4:7001 in `members`",
    );
    assert_rejected(&format!("{VOTER} {VOTERS} --listen [::]:7001 --admin [::]:7001"), "listen and admin");
    assert_rejected(&format!("{EDGE} {VOTERS} --listen [::]:8443"), "listen and tls.listen");
    assert_rejected(&format!("{AGENT} {VOTERS} --engines-listen 10.0.0.5:7500"), "engines_listen");
    assert_rejected(&format!("{AGENT} {VOTERS} --ingress 127.0.0.1:9102"), "admin: must differ from ingress");
}
