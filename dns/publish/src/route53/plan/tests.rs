use super::*;
use crate::Snapshot;
use crate::mock::snapshot;
use std::time::UNIX_EPOCH;

fn owner() -> Owner {
    Owner::new("Z1", "api.example.com").unwrap()
}

fn plan(snapshot: &Snapshot, present: &Present) -> Vec<Change> {
    changes(&Layout::new(snapshot, &owner()).unwrap(), &BTreeMap::new(), present, &owner())
}

fn published(snapshot: &Snapshot) -> Present {
    let sets = plan(snapshot, &Present::new()).into_iter().map(|change| change.resource_record_set);
    sets.map(|set| (set.key(), set)).collect()
}

/// Such as `eu A > eu.edges` or `eu.edges A 10.0.0.1 100`. The domain is `@`.
fn line(set: &RecordSet) -> String {
    let short = |name: &str| name.strip_suffix(".api.example.com.").unwrap_or("@").to_owned();
    let value = match &set.alias_target {
        Some(alias) => format!("> {}", short(&alias.dns_name)),
        None => format!("{} {}", set.resource_records.resource_record[0].value, set.weight.unwrap()),
    };
    format!("{} {} {value}", short(&set.name), set.kind)
}

fn lines(changes: &[Change]) -> Vec<String> {
    changes.iter().map(|change| format!("{} {}", change.action, line(&change.resource_record_set))).collect()
}

fn foreign(name: &str, kind: &str, identifier: Option<String>) -> (Key, RecordSet) {
    let set = RecordSet {
        name: name.to_owned(),
        kind: kind.to_owned(),
        set_identifier: identifier,
        ..RecordSet::default()
    };
    (set.key(), set)
}

#[test]
fn names_lead_to_edges_in_service_or_else_to_all_of_their_own() {
    let cases: [(&[&str], &str); 6] = [
        (
            &["eu 10.0.0.1:80 100", "us 10.0.0.2:80 30"],
            "@ A > eu.edges, @ A > us.edges, eu A > eu.edges, eu.edges A 10.0.0.1 100, us.edges A 10.0.0.2 30",
        ),
        (
            &["eu 10.0.0.1:80 100 dead", "eu 10.0.0.2:80 0", "eu 10.0.0.3:80 5"],
            "@ A > eu.edges, eu A > eu.edges, eu.edges A 10.0.0.1 0, eu.edges A 10.0.0.2 0, eu.edges A 10.0.0.3 5",
        ),
        // The residency name stays in its dead region.
        (
            &["eu 10.0.0.1:80 100 dead", "us 10.0.0.2:80 100"],
            "@ A > us.edges, eu A > eu.edges, eu.edges A 10.0.0.1 100, us.edges A 10.0.0.2 100",
        ),
        (
            &["eu 10.0.0.1:80 100 dead", "us 10.0.0.2:80 0"],
            "@ A > eu.edges, @ A > us.edges, eu A > eu.edges, eu.edges A 10.0.0.1 100, us.edges A 10.0.0.2 1",
        ),
        (&["us 10.0.0.2:80 100"], "@ A > us.edges, us.edges A 10.0.0.2 100"),
        (
            &["eu [fd00::1]:80 100", "us [::ffff:10.0.0.2]:80 100"],
            "@ A > us.edges, @ AAAA > eu.edges, eu AAAA > eu.edges, eu.edges AAAA fd00::1 100, us.edges A 10.0.0.2 100",
        ),
    ];
    for (edges, expected) in cases {
        let lines: Vec<_> = published(&snapshot(edges)).values().map(line).collect();
        assert_eq!(lines.join(", "), expected, "{edges:?}");
    }
}

#[test]
fn only_the_difference_is_sent_and_no_alias_dangles() {
    let (eu, us) = ("eu 10.0.0.1:80 100", "us 10.0.0.2:80 100");
    let cases: [(&[&str], &[&str], &[&str]); 6] = [
        (&[eu, us], &[us, eu], &[]),
        (&[eu, us], &[eu, "us 10.0.0.2:80 40"], &["UPSERT us.edges A 10.0.0.2 40"]),
        (&[eu, us], &[eu, "us 10.0.0.2:80 100 dead"], &["DELETE @ A > us.edges"]),
        (&[eu, us], &[eu], &["DELETE @ A > us.edges", "DELETE us.edges A 10.0.0.2 100"]),
        (&[eu], &["eu 10.0.0.3:80 9"], &["UPSERT eu.edges A 10.0.0.3 9", "DELETE eu.edges A 10.0.0.1 100"]),
        (&[eu], &[eu, us], &["UPSERT us.edges A 10.0.0.2 100", "UPSERT @ A > us.edges"]),
    ];
    for (before, after, expected) in cases {
        assert_eq!(lines(&plan(&snapshot(after), &published(&snapshot(before)))), expected, "{after:?}");
    }
}

#[test]
fn a_region_that_moves_gets_a_new_alias_in_a_place_of_its_own() {
    let mut snapshot = snapshot(&["eu 10.0.0.1:80 100", "us 10.0.0.2:80 100"]);
    let before = published(&snapshot);
    snapshot.regions[1].place = snapshot.regions[0].place;
    let changes = plan(&snapshot, &before);
    assert_eq!(lines(&changes), ["DELETE @ A > us.edges", "UPSERT @ A > us.edges"]);
    let place = changes[1].resource_record_set.geo_proximity_location.clone().unwrap().coordinates.unwrap();
    assert_eq!([place.latitude, place.longitude], ["50.10", "8.68"]);
}

#[test]
fn a_bias_and_the_spelling_of_an_address_are_no_difference() {
    let snapshot = snapshot(&["eu [fd00::1]:80 100"]);
    let mut present = published(&snapshot);
    for set in present.values_mut() {
        set.geo_proximity_location.iter_mut().for_each(|location| location.bias = Some(20));
        set.resource_records
            .resource_record
            .iter_mut()
            .for_each(|record| record.value = "fd00:0::0001".into());
    }
    assert_eq!(plan(&snapshot, &present), []);
}

#[test]
fn records_of_others_are_never_changed_and_some_clash() {
    let layout = Layout::new(&snapshot(&["us 10.0.0.2:80 100"]), &owner()).unwrap();
    let neighbour = Owner::new("Z1", "eu.api.example.com").unwrap().set_identifier("", "A", "");
    for (name, kind, identifier, clashes) in [
        ("api.example.com.", "A", None, true),
        ("api.example.com.", "AAAA", Some("mine".to_owned()), true),
        ("api.example.com.", "NS", None, true),
        ("edges.api.example.com.", "NS", None, true),
        ("us.edges.api.example.com.", "CNAME", None, true),
        ("eu.api.example.com.", "A", Some(neighbour), true),
        ("api.example.com.", "TXT", None, false),
        ("docs.api.example.com.", "A", Some("rhumb".to_owned()), false),
        ("docs.api.example.com.", "NS", None, false),
    ] {
        let present = Present::from([foreign(name, kind, identifier)]);
        assert_eq!(check_clashes(&layout, &present, &owner()).is_err(), clashes, "{name} {kind}");
        assert_eq!(changes(&Layout::default(), &BTreeMap::new(), &present, &owner()), []);
    }
    let apex = Present::from(["NS", "SOA"].map(|kind| foreign("api.example.com.", kind, None)));
    check_clashes(&layout, &apex, &owner()).unwrap();
}

#[test]
fn each_public_edge_has_one_health_check() {
    let edges = [
        "eu 11.0.0.1:443 0",
        "eu 11.0.0.2:80 9",
        "eu 10.0.0.1:80 9",
        "us [2001:db8::1]:80 9",
        "us [2a00::1]:80 9",
    ];
    let layout = Layout::new(&snapshot(&edges), &owner()).unwrap();
    let check = |id: &str, edge, zone| {
        let target = Target::from_edge(&snapshot(&[edge]).edges[0]).unwrap();
        let caller_reference =
            Owner::new(zone, "api.example.com").unwrap().caller_reference(target.address, UNIX_EPOCH);
        HealthCheck {
            id: id.to_owned(),
            caller_reference,
            health_check_config: target.config("api.example.com"),
        }
    };
    let present = vec![
        check("twin", edges[0], "Z1"),
        check("kept", edges[0], "Z1"),
        check("other-port", "eu 11.0.0.2:81 9", "Z1"),
        check("other-zone", edges[1], "Z2"),
    ];
    let Checks { ids, missing, stale } = checks(&layout, present, &owner());
    assert_eq!(ids.into_values().collect::<Vec<_>>(), ["kept"]);
    assert_eq!(
        missing.iter().map(|target| target.address.to_string()).collect::<Vec<_>>(),
        ["11.0.0.2:80", "[2a00::1]:80"]
    );
    assert_eq!(stale, ["other-port", "twin"]);
}

#[test]
fn a_snapshot_that_cannot_be_published_changes_nothing() {
    assert!(matches!(Layout::new(&snapshot(&[]), &owner()), Err(Error::NoEdges)));
    assert!(matches!(Layout::new(&snapshot(&["moon 10.0.0.1:80 1"]), &owner()), Err(Error::NoPlace(_))));
    for name in ["myapi.example.com", "example.com", "eu.edges.api.example.com"] {
        let mut snapshot = snapshot(&["eu 10.0.0.1:80 1"]);
        snapshot.names[1].name = name.to_owned();
        assert!(matches!(Layout::new(&snapshot, &owner()), Err(Error::Name { .. })), "{name}");
    }
}
