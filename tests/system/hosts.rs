//! Hosts that `rhumb init` and `rhumb join` set up below directories, on loopback addresses of their own: bad input at a
//! join, and who may do what. `tests/hosts` has the same commands with packages and systemd.

use crate::world::{eventually, rhumb};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

struct Hosts {
    running: Vec<Role>,
    dir: tempfile::TempDir,
    subnet: [u8; 2],
}

struct Role(Child);

#[test]
fn a_join_names_what_is_wrong_and_can_be_run_again() {
    let mut hosts = Hosts::init("control-plane");
    let invite = |options: &str| hosts.json("ada", &format!("invite --region eu-west {options}"));
    let token = |options: &str| invite(options)["token"].as_str().unwrap().to_owned();
    let good = token("--roles edge,region-agent");
    let other = Hosts::init("control-plane");
    let foreign = other.json("ada", "invite --region eu-west")["token"].as_str().unwrap().to_owned();
    let withdrawn = invite("");
    hosts.json("ada", &format!("token withdraw {}", withdrawn["id"].as_str().unwrap()));
    let for_operator = hosts.json("ada", "operator invite grace")["token"].as_str().unwrap().to_owned();
    for (token, options, words) in [
        (&good[..60], "", "incomplete or mistyped"),
        (&foreign, "", "is not a voter of the cluster that issued this token"),
        (withdrawn["token"].as_str().unwrap(), "", "it was withdrawn"),
        (&for_operator, "", "the token is for operator grace"),
        (&good, "--roles control-plane", "the token is for a host in eu-west (edge, region-agent)"),
    ] {
        assert_fails(hosts.join(2, token, options), words);
    }
    let brief = token("--for 1s");
    eventually("the token has expired", WITHIN, || {
        text(&hosts.join(2, &brief, "--roles edge").output().unwrap()).contains("the token expired")
    });
    if Command::new("faketime").args(["-f", "+0", "true"]).status().is_ok() {
        let (join, mut late) = (hosts.join(2, &good, ""), Command::new("faketime"));
        late.env("DONT_FAKE_MONOTONIC", "1")
            .args(["-f", "-1h"])
            .arg(join.get_program())
            .args(join.get_args());
        assert_fails(late, "the clock of this host is 60 minutes behind");
    }
    let taken = TcpListener::bind((hosts.address(2), 7443)).unwrap();
    assert_fails(hosts.join(2, &good, ""), "the region-agent cannot listen on");
    drop(taken);
    assert!(!hosts.root(2).join("etc").exists(), "nothing is half-done");

    assert_succeeds(hosts.join(2, &good, "--name h2"));
    assert_fails(hosts.join(3, &good, ""), "the token was used");
    assert_fails(hosts.join(3, &token("--roles edge"), "--name h2"), "has a host eu-west/h2 already");
    assert_fails(hosts.join(2, &token("--roles edge"), ""), "this host is set up as eu-west/h2 already");
    assert_fails(
        hosts.command("ada", "invite --region eu-west --uses 2 --roles control-plane"),
        "cannot name a host or make voters",
    );

    let group = token("--roles region-agent --uses 2");
    assert_succeeds(hosts.join(4, &group, ""));
    assert_succeeds(hosts.join(5, &group, ""));
    assert_fails(hosts.join(6, &group, ""), "group is full, with 2 hosts");
    assert_eq!(text(&assert_succeeds(hosts.command("ada", "get node"))).matches("[[node]]").count(), 3);
    assert_succeeds(rhumb(&["leave", "--yes", "--root", hosts.root(4).to_str().unwrap()]));
    assert_eq!(text(&assert_succeeds(hosts.command("ada", "get node"))).matches("[[node]]").count(), 2);

    for name in ["--name h3", "--name again"] {
        assert_succeeds(hosts.join(3, &token("--roles edge"), name));
        assert!(hosts.root(3).join("etc/rhumb/ca.pem").exists(), "clients need it after each join");
        assert_succeeds(rhumb(&["leave", "--yes", "--root", hosts.root(3).to_str().unwrap()]));
    }

    a_configuration_is_read_as_editors_save_it_and_checked_against_its_host(&hosts);
    a_revoked_edge_is_shut_out_while_it_runs(&mut hosts);
}

fn a_configuration_is_read_as_editors_save_it_and_checked_against_its_host(hosts: &Hosts) {
    let path = hosts.root(2).join("etc/rhumb/edge.toml");
    let (check, good) = (
        || rhumb(&["check", "--role", "edge", "--config", path.to_str().unwrap()]),
        std::fs::read_to_string(&path).unwrap(),
    );
    std::fs::write(&path, good.replace("drain_seconds =", "drain_second =")).unwrap();
    assert_fails(check(), "unknown field `drain_second`");
    std::fs::write(&path, format!("\u{feff}{}", good.replace('\n', "\r\n"))).unwrap();
    assert_succeeds(check());
    let _taken = TcpListener::bind((hosts.address(2), 8443)).unwrap();
    assert_fails(check(), "tls.listen: another process listens on");
}

fn a_revoked_edge_is_shut_out_while_it_runs(hosts: &mut Hosts) {
    hosts.start(2, "edge");
    let edge = || {
        let listed = hosts.json("ada", "host list");
        listed.as_array().unwrap().iter().find(|host| host["name"] == "eu-west/h2").unwrap()["processes"][0]
            .clone()
    };
    eventually("the edge attends", WITHIN, || edge()["role"] == "edge");

    let (public, end) =
        (hosts.root(2).join("etc/rhumb/edge/public"), edge()["public_certificate_end_unix_ms"].clone());
    let now = time::OffsetDateTime::now_utc();
    let authority = identity::Authority::create("certbot", now).unwrap();
    authority.issue_public(&["api.example"], &[], &hosts.root(7), time::Duration::days(5), now).unwrap();
    std::fs::copy(hosts.root(7).join("cert.pem"), public.join("cert.pem")).unwrap();
    eventually("a pair that does not fit is refused", WITHIN, || {
        text(&assert_succeeds(hosts.command("ada", "logs edge eu-west"))).contains("the previous one stays")
    });
    assert_eq!(edge()["public_certificate_end_unix_ms"], end);
    std::fs::copy(hosts.root(7).join("key.pem"), public.join("key.pem")).unwrap();
    eventually("the new certificate is in use", WITHIN, || edge()["public_certificate_end_unix_ms"] != end);
    assert_fails(hosts.command("ada", "doctor"), "the certificate that clients see at eu-west/h2 expires on");

    hosts.json("ada", "certificate revoke edge/eu-west/h2");
    eventually("its open connections have ended", WITHIN, || edge().is_null());
    assert_fails(
        hosts.command("ada", &format!("doctor --root {}", hosts.root(2).display())),
        "of the edge on this host was revoked",
    );
}

#[test]
fn operators_do_what_their_level_and_a_second_operator_allow() {
    let hosts = Hosts::init("control-plane");
    for (name, level) in [("vic", "viewer"), ("olga", "operator"), ("grace", "admin")] {
        hosts.login(name, &format!("--level {level}"));
    }
    assert_succeeds(hosts.command("vic", "tenant list"));
    assert_fails(hosts.command("vic", "tenant create acme"), "needs level operator, and yours is viewer");
    assert_succeeds(hosts.command("olga", "tenant create acme"));
    assert_fails(hosts.command("olga", "invite --region us-east"), "needs level admin");
    assert_fails(hosts.command("ada", "operator remove ada"), "another admin must do this");

    hosts.json("ada", "approval require tenant");
    assert_succeeds(hosts.command("olga", "key create --tenant acme"));
    let (mut waiting, id) = hosts.until_it_waits("olga", "tenant create globex");
    assert_eq!(hosts.until_it_waits("olga", "tenant create globex").1, id, "asking again approves nothing");
    assert_fails(hosts.command("olga", &format!("approval give {id} --yes")), "your own request");
    assert_fails(hosts.command("vic", &format!("approval give {id} --yes")), "needs level operator");
    assert_fails(hosts.command("vic", "tenant show globex"), "not found");
    assert!(
        text(&assert_succeeds(hosts.command("ada", &format!("approval give {id} --yes")))).contains("globex")
    );
    assert!(waiting.0.wait().unwrap().success());
    assert_ne!(hosts.until_it_waits("olga", "tenant create initech").1, id, "the approval fits nothing else");
    let (mut waiting, id) = hosts.until_it_waits("ada", "approval off");
    assert_fails(hosts.command("olga", &format!("approval give {id} --yes")), "with level admin can approve");
    assert_succeeds(hosts.command("grace", &format!("approval give {id} --yes")));
    assert!(waiting.0.wait().unwrap().success());

    hosts.json("ada", "operator set olga --level viewer");
    assert_fails(hosts.command("olga", "tenant create initech"), "yours is viewer");
    hosts.json("ada", "operator remove olga");
    assert_fails(hosts.command("olga", "tenant list"), "it was revoked");
    hosts.login("olga", "--expires-in 2s");
    eventually("her new access ends", WITHIN, || {
        text(&hosts.command("olga", "tenant list").output().unwrap()).contains("has ended")
    });

    assert_succeeds(hosts.command("root", &format!("login --root {}", hosts.root(1).display())));
    let log = text(&assert_succeeds(hosts.command("root", "audit list")));
    let has = |by: &str, what: &str| log.lines().any(|line| line.contains(by) && line.contains(what));
    assert!(
        has("operator/olga", "added tenant globex") && has("operator/vic", "refused: changing resources"),
        "{log}"
    );
    assert!(
        has("operator/grace", &format!("approve {id}"))
            && has("operator/ada", "revoke the certificates of operator/olga"),
        "{log}"
    );
}

impl Hosts {
    /// The first host runs, and `ada` is its admin.
    fn init(roles: &str) -> Self {
        let mut hosts = Self {
            running: Vec::new(),
            dir: tempfile::tempdir().unwrap(),
            subnet: [fastrand::u8(192..), fastrand::u8(..)],
        };
        let place = format!("--address {} --root {}", hosts.address(1), hosts.root(1).display());
        assert_succeeds(hosts.command(
            "ada",
            &format!("init --regions us-east --name h1 --operator ada --roles {roles} {place}"),
        ));
        hosts.start(1, "control-plane");
        eventually("the voter leads", WITHIN, || {
            hosts.command("ada", "get").output().unwrap().status.success()
        });
        hosts
    }

    fn address(&self, host: u8) -> std::net::Ipv4Addr {
        [127, self.subnet[0], self.subnet[1], 200 + host].into()
    }

    fn root(&self, host: u8) -> PathBuf {
        self.dir.path().join(format!("h{host}"))
    }

    fn start(&mut self, host: u8, role: &str) {
        let config = self.root(host).join(format!("etc/rhumb/{role}.toml"));
        let mut command = rhumb(&[role, "--config", config.to_str().unwrap()]);
        self.running
            .push(Role(command.env("RHUMB_LIFELINE", "stdin").stdin(Stdio::piped()).spawn().unwrap()));
    }

    fn command(&self, operator: &str, line: &str) -> Command {
        let mut command = rhumb(&line.split_whitespace().collect::<Vec<_>>());
        command.arg("--context").arg(self.dir.path().join(format!("{operator}.toml")));
        command
    }

    fn json(&self, operator: &str, line: &str) -> Value {
        serde_json::from_slice(&assert_succeeds(self.command(operator, &format!("{line} --json"))).stdout)
            .unwrap()
    }

    fn join(&self, host: u8, token: &str, options: &str) -> Command {
        let line = format!(
            "join {} {token} --address {} --root {} {options}",
            self.address(1),
            self.address(host),
            self.root(host).display()
        );
        rhumb(&line.split_whitespace().collect::<Vec<_>>())
    }

    fn login(&self, name: &str, options: &str) {
        let invited = self.json("ada", &format!("operator invite {name} {options}"));
        assert_succeeds(
            self.command(name, invited["command"].as_str().unwrap().strip_prefix("rhumb ").unwrap()),
        );
    }

    /// Starts a command, and returns the id of the approval that it waits for.
    fn until_it_waits(&self, operator: &str, line: &str) -> (Role, String) {
        let mut waiting = Role(self.command(operator, line).stderr(Stdio::piped()).spawn().unwrap());
        let said = BufReader::new(waiting.0.stderr.as_mut().unwrap()).lines().next().unwrap().unwrap();
        let id = said
            .split_once("approval give ")
            .unwrap_or_else(|| panic!("{said}"))
            .1
            .split('`')
            .next()
            .unwrap()
            .to_owned();
        (waiting, id)
    }
}

impl Drop for Role {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[track_caller]
fn assert_succeeds(mut command: Command) -> Output {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    output
}

#[track_caller]
fn assert_fails(mut command: Command, words: &str) {
    let output = command.output().unwrap();
    assert!(!output.status.success() && text(&output).contains(words), "{}", text(&output));
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

const WITHIN: Duration = Duration::from_secs(30);
