//! No output has the value of a secret.

use crate::world::{World, assert_has, entry, import, listed, model_list};

/// Stands for a secret that no rule could recognise by its form.
const PLAIN: &str = "hunter2";

#[test]
fn keys_become_references() {
    let imported = import(&format!(
        "{}credential_list: [{{credential_name: c, credential_values: {{api_key: os.environ/C}}}}]",
        model_list([
            entry("a", "api_key: os.environ/my_key"),
            entry("b", "api_key: os.environ/MY_KEY"),
            entry("c", "api_key: one"),
            entry("d", "api_key: one"),
            entry("e", "api_key: two"),
            entry("f", "litellm_credential_name: c"),
        ])
    ));
    assert_eq!(
        Vec::from_iter(imported.secrets.iter().map(ToString::to_string)),
        [
            "RHUMB_SECRET_MY_KEY to the value of my_key",
            "RHUMB_SECRET_MY_KEY_2 to the value of MY_KEY",
            "RHUMB_SECRET_API_OPENAI_COM to the key in config.yaml:4",
            "RHUMB_SECRET_API_OPENAI_COM_2 to the key in config.yaml:6",
            "RHUMB_SECRET_C to the value of C",
        ]
    );
    assert_has(&imported, &[r#"secret = "RHUMB_SECRET_C""#]);
    assert_eq!(listed(&imported), [""; 0]);
}

#[test]
fn no_key_goes_where_it_was_not_meant_or_could_be_read() {
    let world = World { environment: vec![("OPENAI_API_KEY", PLAIN)], ..World::default() };
    for (parameters, line) in [
        ("api_base: 'https://other/v1'", "model_list[a] implicit-key"),
        ("api_base: 'http://vllm/v1', api_key: x", "model_list[a].litellm_params.api_key unencrypted-key"),
        ("api_key: sk-no-key-required", "model_list[a].litellm_params.api_key placeholder-key"),
    ] {
        let imported = world.import(&model_list([entry("a", parameters)])).unwrap();
        assert!(!imported.file.contains("secret"));
        assert_eq!(listed(&imported), [line]);
    }
}

#[test]
fn a_secret_is_never_printed_wherever_it_is() {
    let world =
        World { environment: vec![("A_KEY", PLAIN), ("URL", "https://u:hunter2@x")], ..World::default() };
    let parameters = [
        "api_key: hunter2",
        "api_key: os.environ/A_KEY",
        "api_key: os.environ/sk-hunter2",
        "api_key: os.environ/gsk_0123456789abcdefhunter2",
        "api_key: '${A:-hunter2}'",
        "api_key:hunter2",
        "api_key: [hunter2]",
        "api_base: 'https://u:hunter2@x/v1'",
        "api_base: 'https://x/v1?key=hunter2'",
        "api_base: 'https://x/sk-hunter2/v1'",
        "api_base: 'https://x/0123456789abcdefhunter2/v1'",
        "api_base: hunter2",
        "api_base: os.environ/URL",
        "model: os.environ/A_KEY, custom_llm_provider: openai",
        "model: openai/m sk-hunter2",
        "model: openai/hf_0123456789abcdefhunter2",
        "model: 'openai/https://u:hunter2@x'",
        "custom_llm_provider: sk-hunter2",
        "extra_headers: {Authorization: Bearer hunter2}",
        "rpm: hunter2, new: hunter2, sk-hunter2: 1",
    ];
    let files = [
        "general_settings: {master_key: hunter2, database_url: 'postgres://u:hunter2@x'}",
        "model_list: []\nenvironment_variables: {A: hunter2}",
        "model_list: [{model_name: sk-hunter2, litellm_params: {model: gpt-4o}}]",
        "router_settings: {model_group_alias: {sk-hunter2: a, b: sk-hunter2}}",
        "api_key: \"hunter2",
        "api_key: *hunter2",
        "api_key: !hunter2 x",
        "api_key: hunter2: x",
        "api_key: @hunter2",
        "hunter2",
    ];
    let lists = parameters.map(|it| model_list([entry("a", it)]));
    for yaml in lists.iter().map(String::as_str).chain(files) {
        let printed = match world.import(yaml) {
            Ok(imported) => imported.report() + &serde_json::to_string(&imported).unwrap(),
            Err(error) => format!("{error} {error:?}"),
        };
        assert!(!printed.to_lowercase().contains(PLAIN), "{yaml}\n{printed}");
    }
}

#[test]
fn ordinary_names_are_not_taken_for_keys() {
    let snapshot = format!("model: openai//hub/snapshots/{}", "0a".repeat(20));
    let imported =
        import(&model_list([entry("hf_llama", ""), entry("xai-grok", ""), entry("task-1", &snapshot)]));
    assert_eq!(imported.models.len(), 3);
}
