//! YAML in all its forms, and files that are no configuration.

use crate::world::{World, assert_has, entry, import, listed, model_list};

#[test]
fn anchors_and_merge_keys_read_as_if_written_out() {
    let short = import(
        "first: &first {model: openai/m, rpm: 1}
second: &second {rpm: 2, tpm: 2, api_base: &url 'http://x'}
model_list:
- {model_name: a, litellm_params: {tpm: 3, <<: [*first, *second]}}
- {model_name: b, litellm_params: {<<: *first, api_base: *url}}",
    );
    let url = "api_base: 'http://x', rpm: 1";
    assert_eq!(
        short.file,
        import(&model_list([entry("a", &format!("{url}, tpm: 3")), entry("b", url)])).file
    );
}

#[test]
fn a_file_from_windows_gives_the_same() {
    let yaml =
        "# note\nmodel_list:\n  - model_name: a\n    litellm_params:\n      model: gpt-4o\n      seed: 1\n";
    assert_eq!(import(&format!("\u{feff}{}", yaml.replace('\n', "\r\n"))), import(yaml));
    assert_eq!(import(yaml).omissions[0].line, 6);
}

#[test]
fn the_last_of_two_equal_keys_wins_and_the_first_is_listed() {
    let imported = import(&(model_list([entry("a", "")]) + &model_list([entry("b", "")])));
    assert_eq!(imported.models, ["b".parse().unwrap()]);
    assert_eq!(listed(&imported), ["model_list overridden"]);
    assert_eq!(imported.omissions[0].line, 1);
}

#[test]
fn included_files_extend_lists_replace_the_rest_and_are_read_once() {
    let more = format!("include: [../config.yaml, last.yaml]\n{}", model_list([entry("b", "seed: 1")]));
    let last = "litellm_settings: {cache: true}".to_owned();
    let world =
        World { files: vec![("d/more.yaml".into(), more), ("d/last.yaml".into(), last)], ..World::default() };
    let yaml = format!("include: [d/more.yaml]\nlitellm_settings: {{}}\n{}", model_list([entry("a", "")]));
    let imported = world.import(&yaml).unwrap();
    assert_eq!(imported.models.len(), 2);
    assert_eq!(
        Vec::from_iter(imported.omissions.iter().map(|it| format!("{}:{} {}", it.file, it.line, it.setting))),
        [
            "config.yaml:2 litellm_settings",
            "d/more.yaml:3 model_list[b].litellm_params.seed",
            "d/last.yaml:1 litellm_settings.cache",
        ]
    );
}

#[test]
fn a_value_of_the_wrong_form_is_listed() {
    let imported =
        import("model_list: {a: b}\nrouter_settings: {fallbacks: [x], timeout: 0}\nlitellm_settings: [1]");
    let settings =
        ["model_list", "router_settings.fallbacks[0]", "router_settings.timeout", "litellm_settings"];
    assert_eq!(listed(&imported), settings.map(|it| format!("{it} bad-value")));
}

#[test]
fn text_stays_text() {
    let imported = import(
        r#"model_list:
- {model_name: "a\"\n[[key]]\e[2J\u202e", litellm_params: {model: "openai/\"\\ # \u202e", "x\ny": 1}}"#,
    );
    assert_has(&imported, &[r#"{ name = "a-key-2J", served_as = "\"\\ # \U0000202E" }"#]);
    assert!(!imported.report().contains(['\u{1b}', '\u{202e}']));
    assert!(imported.omissions.iter().all(|it| it.to_string().lines().count() == 1));
}

#[test]
fn what_cannot_be_read_is_an_error_that_says_where_and_why() {
    let aliases = |level: usize| format!("a{}: &a{0} [{}]\n", level + 1, format!("*a{level}, ").repeat(9));
    let bomb = format!("a0: &a0 x\n{}", String::from_iter((0..20).map(aliases)));
    let long_text = format!("a: &a {}\nb: [{}]", "x".repeat(100_000), "*a, ".repeat(200));
    let chain = String::from_iter((0..40).map(|at| format!("a{}: &a{0} [*a{at}]\n", at + 1)));
    let includes = format!("include: [{}]", String::from_iter((0..256).map(|at| format!("f{at}, "))));
    for (yaml, start) in [
        ("", "config.yaml is empty"),
        ("# later\n---\n", "config.yaml is empty"),
        ("services: {}", "config.yaml is not a configuration of LiteLLM"),
        ("- a", "config.yaml is not a configuration of LiteLLM"),
        ("a:\n  b: 1\n c: 2", "config.yaml:3: not valid YAML"),
        ("model_list: []\n\0", "config.yaml:2: not valid YAML"),
        ("a: 1\n---\nb: 2", "config.yaml:3: a second YAML document"),
        ("a: !ENV x", "config.yaml:1: LiteLLM does not read YAML tags"),
        ("a: {{ x }}", "config.yaml:1: a key must be text"),
        ("a: {<<: 1}", "config.yaml:1: `<<` must be"),
        ("a: &a [*a]", "config.yaml:1: an alias is inside"),
        (&bomb, "config.yaml:7: the configuration has more than"),
        (&long_text, "config.yaml:2: the configuration has more than"),
        (&"- ".repeat(100), "config.yaml:1: settings are nested"),
        (&format!("a0: &a0 x\n{chain}"), "config.yaml:33: settings are nested"),
        ("include: x", "config.yaml:1: `include` must be"),
        ("include: [x]", "cannot read x"),
        (&includes, "more than 256 files"),
    ] {
        let error = World::default().import(yaml).unwrap_err().to_string();
        assert!(error.starts_with(start), "{error} does not begin with {start}");
    }
}

#[test]
fn a_syntax_error_names_a_non_breaking_space() {
    let error = World::default().import("a:\n  b:\u{a0}1\n  c: 2").unwrap_err().to_string();
    assert!(error.ends_with("line 2 has a non-breaking space"), "{error}");
}
