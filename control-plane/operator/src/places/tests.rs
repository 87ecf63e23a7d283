use super::*;
use crate::difference::between;
use crate::document::Document;
use crate::document::tests::known;

fn server(node: &str, models: &str) -> String {
    format!(
        "[[node]]\nnode = '{node}'\nzone = 'a'\nkind = 'openai'\nbase_url = 'http://10.0.0.1/v1'\nmodels = {models}\n"
    )
}

fn agent(node: &str) -> String {
    format!("[[node]]\nnode = '{node}'\nzone = 'a'\ningress = '10.0.0.1:7000'\nserver_name = 'n'\n")
}

fn resident(name: &str, regions: &str) -> String {
    format!(
        "[[policy]]\nname = '{name}'\nregions = {regions}\n[[tenant]]\nname = '{name}'\npolicy = '{name}'\n"
    )
}

/// `chat` runs in both regions, and `embed` only in `us`. Of two tenants, `globex` may only use `eu`.
fn two_regions() -> String {
    server("us/s", "['chat', 'embed']") + &server("eu/s", "['chat']") + &resident("globex", "['eu']") + ACME
}

fn names(stranded: &Stranded) -> String {
    let tenants = stranded.tenants.iter().map(|it| format!("{}:{}", it.name, listed(&it.models)));
    Vec::from_iter(stranded.models.iter().map(ToString::to_string).chain(tenants)).join(" ")
}

fn by_drain(text: &str, scope: &str) -> String {
    names(&Places::from_known(&known(text)).stranded_by_drain(&scope.parse().unwrap()))
}

fn by_pruning(text: &str, wanted: &str) -> String {
    let known = known(text);
    let differences = between(&known, &Document::parse(wanted).unwrap(), true);
    let (places, operations) =
        (Places::from_known(&known), differences.iter().map(|it| &it.change.operation));
    let stranded = places.stranded_by(operations.clone());
    assert!(stranded.is_empty() || places.is_moved_by(operations));
    names(&stranded)
}

#[test]
fn a_tenant_loses_only_the_models_that_it_may_use() {
    let both = server("us/s", "['a', 'b', 'c']") + &server("eu/s", "['a', 'b', 'c']");
    let lost = |fields: &str| {
        by_drain(
            &format!("{both}[[model]]\nname = 'c'\nprivate = true\n{}{fields}", resident("t", "['eu']")),
            "eu",
        )
    };
    let fields = ["", "private_models = ['c']", "models = ['b']", "suspended = true"];
    assert_eq!(fields.map(lost), ["t:a, b", "t:a, b, c", "t:b", ""]);
}

#[test]
fn a_drain_names_who_loses_the_last_place_and_nobody_else() {
    assert_eq!(by_drain(&two_regions(), "eu"), "globex:chat");
    assert_eq!(by_drain(&two_regions(), "eu/s"), "globex:chat");
    assert_eq!(by_drain(&two_regions(), "us"), "embed");
    assert_eq!(by_drain(&(two_regions() + &server("eu/t", "['chat']")), "eu/s"), "");
    assert_eq!(by_drain(&(two_regions() + "[[drain]]\nscope = 'us'\n"), "eu"), "chat globex:chat");
}

#[test]
fn a_node_that_is_down_is_no_place() {
    let (known, down) = (known(&two_regions()), "eu/s".parse().unwrap());
    let places = Places::from_known(&known).with_down([&down]);
    assert_eq!(names(&places.stranded_by_drain(&"us".parse().unwrap())), "chat embed");
    assert_eq!(names(&places.stranded_by_drain(&"eu".parse().unwrap())), "");
    assert_eq!(names(&places.stranded_now()), "globex:chat");
}

#[test]
fn a_change_is_judged_as_a_whole() {
    let us = server("us/s", "['chat', 'embed']");
    assert_eq!(by_pruning(&two_regions(), &us), "globex:chat");
    assert_eq!(by_pruning(&two_regions(), &(us + &server("eu/new", "['chat']"))), "");
    assert_eq!(by_pruning(&two_regions(), &resident("acme", "['eu']")), "acme:embed");
    assert_eq!(by_pruning(&two_regions(), &(resident("globex", "['ap']") + ACME)), "globex:chat");
    assert_eq!(by_pruning(&two_regions(), &(resident("globex", "['us']") + ACME)), "");
}

#[test]
fn a_deployment_needs_an_agent_and_a_reserved_region_is_no_place_for_others() {
    let text = agent("us/n")
        + &agent("eu/n")
        + ACME
        + "[[tenant]]\nname = 'vip'\n"
        + "[[deployment]]\nmodel = 'm'\nscaling = { max = 2 }\n\
           placements = [{ region = 'us' }, { region = 'eu', tenants = ['vip'] }, { region = 'ap' }]\n";
    assert_eq!(by_drain(&text, "us/n"), "acme:m");
    assert_eq!(by_drain(&text, "eu"), "");
    assert_eq!(by_pruning(&text, "deployment = []"), "m");
}

#[test]
fn a_tenant_in_whose_regions_nothing_runs_is_stranded_now() {
    let now = |text: &str| names(&Places::from_known(&known(text)).stranded_now());
    assert_eq!(now(&two_regions()), "");
    assert_eq!(now(&(two_regions() + &resident("far", "['ap']"))), "far:chat, embed");
    assert_eq!(now(&(two_regions() + "[[drain]]\nscope = 'us'\n")), "embed");
}

#[test]
fn many_tenants_are_counted() {
    let tenants =
        String::from_iter((0..150).map(|at| format!("[[tenant]]\nname = 't{at}'\npolicy = 'globex'\n")));
    let known = known(&(two_regions() + &tenants));
    let stranded = Places::from_known(&known).stranded_by_drain(&"eu".parse().unwrap());
    assert_eq!((stranded.tenants.len(), stranded.more_tenants), (LISTED_MAX, 51));
    let warnings = stranded.warnings();
    assert_eq!(warnings[0], "tenant globex may only use eu, so its requests for chat will fail");
    assert_eq!(warnings[NAMED_MAX..], ["the same holds for 141 more tenants"]);
}

const ACME: &str = "[[tenant]]\nname = 'acme'\n";

#[test]
fn a_list_of_models_strands_a_tenant_only_if_it_can_reach_none_of_them() {
    let with = |models| {
        two_regions().replace("policy = 'globex'\n", &format!("policy = 'globex'\nmodels = {models}\n"))
    };
    assert_eq!(by_pruning(&two_regions(), &with("['embed']")), "globex:embed");
    assert_eq!(by_pruning(&two_regions(), &with("['embed', 'chat']")), "");
}

#[test]
fn a_server_of_another_version_is_no_place() {
    let version = |digit: &str| format!("version = 'sha256:{}'\n", digit.repeat(64));
    let servers =
        server("us/old", "['chat']") + &version("1") + &server("us/new", "['chat']") + &version("2");
    let text = servers + "[[deployment]]\nmodel = 'chat'\nplacements = []\n" + &version("2");
    assert_eq!([by_drain(&text, "us/new"), by_drain(&text, "us/old")], ["chat", ""]);
}

#[test]
fn those_that_depend_on_a_guard_an_issuer_a_store_or_a_fallback_are_named() {
    let key = |id: &str, tenant| {
        format!("[[key]]\nid = '{}'\ntenant = '{tenant}'\nhash = '{HASH}'\n", id.repeat(16))
    };
    let rule =
        |id: &str| format!("[[issuer.rules]]\nclaim = 'groups'\nhas = '{id}'\nkey = '{}'\n", id.repeat(16));
    let eu = server("eu/j", "['judge']");
    let us = server("us/j", "['judge']");
    let spare = server("us/spare", "['spare']");
    let text = [
        &eu,
        &us,
        &spare,
        &server("eu/s", "['chat']"),
        "[[region]]\nname = 'us'\nlatitude_e6 = 0\nlongitude_e6 = 0\nstore = 's3://old'\n",
        "[[model]]\nname = 'chat'\nfallbacks = ['spare']\n[[guard]]\nname = 'g'\nmodel = 'judge'\n",
        &resident("globex", "['eu']"),
        "guards = ['g']\n[[policy]]\nname = 'p'\nfallbacks = true\nkeep_files_seconds = 9999\n",
        "[[tenant]]\nname = 'acme'\npolicy = 'p'\nguards = ['g']\n[[tenant]]\nname = 'plain'\n",
        &key("a", "acme"),
        &key("b", "plain"),
        "[[issuer]]\nname = 'corp'\nurl = 'https://a.example'\naudience = 'rhumb'\n",
        &rule("a"),
        &rule("b"),
    ]
    .concat();
    let hurt = |text: &str, old: &str, new: &str| {
        let known = known(text);
        let differences = between(&known, &Document::parse(&text.replace(old, new)).unwrap(), true);
        let stranded =
            Places::from_known(&known).stranded_by(differences.iter().map(|it| &it.change.operation));
        Vec::from_iter(stranded.dependents.iter().map(|it| format!("{}: {}", it.of, listed(&it.tenants))))
            .join("; ")
    };
    for (old, new, expected) in [
        (&*us, "", ""),
        (&eu, "", "guard/g: globex"),
        (&format!("{eu}{us}"), "", "guard/g: acme, globex"),
        ("model = 'judge'", "model = 'spare'", "guard/g: globex"),
        (&spare, "", "fallbacks/chat: acme"),
        ("fallbacks = ['spare']", "", "fallbacks/chat: acme"),
        ("s3://old", "s3://new", "store/us: acme"),
        ("'rhumb'", "'rhumb-prod'", "issuer/corp: acme, plain"),
        (&rule("b"), "", "issuer/corp: plain"),
        ("guards = ['g']", "", ""),
    ] {
        assert_eq!(hurt(&text, old, new), expected, "{old}");
    }
    let at_all_edges = text.replace("store =", "guards = ['g']\nstore =");
    assert_eq!(hurt(&at_all_edges, &format!("{eu}{us}"), ""), "guard/g: acme, globex, plain");
}

const HASH: &str = "0000000000000000000000000000000000000000000000000000000000000000";
