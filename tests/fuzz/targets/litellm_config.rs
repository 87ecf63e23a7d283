//! A configuration of LiteLLM: the result is TOML with only the kinds that an import makes, each omission is one line,
//! and the value of a key's variable is nowhere.

#![no_main]

use libfuzzer_sys::fuzz_target;
use std::path::Path;

const KEY: &str = "the-value-of-a-key";

fuzz_target!(|text: &str| {
    let environment = [("OPENAI_API_KEY", KEY), ("URL", "http://10.0.0.7/v1")];
    let options = litellm::Options {
        region: "us-east".parse().unwrap(),
        zone: "a".parse().unwrap(),
        tenant: "litellm".parse().unwrap(),
        environment: environment.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
    };
    // Every included file has the same text.
    let Ok(imported) = litellm::import(Path::new("config.yaml"), |_| Ok(text.to_owned()), &options) else {
        return;
    };
    let file: toml::Table = toml::from_str(&imported.file).unwrap();
    assert!(
        file.keys().all(|kind| ["model", "version", "node", "policy", "tenant"].contains(&kind.as_str()))
    );
    assert!(imported.omissions.iter().all(|omission| !omission.to_string().contains(char::is_control)));
    assert!(text.contains(KEY) || !(imported.report() + &imported.file).contains(KEY));
});
