//! Damaged and unsupported models are refused before anything is served, with errors that say what to do.

use crate::memory::Memory;
use crate::tests::{built_in, tiny};
use crate::{Config, StartError};
use std::fs;
use std::num::NonZeroUsize;
use std::path::Path;
use tempfile::TempDir;

fn model() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    tiny::write(directory.path(), tiny::ODD);
    directory
}

fn config(directory: &Path) -> Config {
    built_in::config(directory.to_owned())
}

/// The error with all its causes, as logs show it.
fn refusal(config: &Config) -> String {
    let error = crate::start::load(config).unwrap_err();
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(&error);
    while let Some(error) = cause {
        text += &format!(": {error}");
        cause = error.source();
    }
    text
}

fn edit(path: &Path, from: &str, to: &str) {
    let text = fs::read_to_string(path).unwrap();
    assert!(text.contains(from), "{text}");
    fs::write(path, text.replacen(from, to, 1)).unwrap();
}

#[test]
fn a_good_model_loads_and_knows_its_version() {
    let directory = model();
    let version = crate::manifest::read(directory.path()).unwrap().version();
    let loaded = crate::start::load(&Config { version: Some(version), ..config(directory.path()) }).unwrap();
    assert_eq!((loaded.version, loaded.context_length), (version, tiny::CONTEXT));
    let house = crate::manifest::read(&built_in::directory()).unwrap();
    assert_eq!(house.version().to_string(), built_in::json("golden.json")["model_version"].as_str().unwrap());
    let expected = Config { version: Some(house.version()), ..config(directory.path()) };
    let text = refusal(&expected);
    assert!(text.contains(&version.to_string()) && text.contains(&house.version().to_string()), "{text}");
}

fn decoder(loaded: &crate::start::Loaded) -> &crate::model::Model {
    let crate::start::Network::Decoder(model) = &loaded.network else { panic!("not a decoder") };
    model
}

#[test]
fn the_version_says_whether_to_quantize() {
    let (plain, quantized) = (model(), model());
    tiny::quantize(quantized.path());
    let [whole, int8] = [&plain, &quantized].map(|it| crate::start::load(&config(it.path())).unwrap());
    assert!(int8.version != whole.version && decoder(&int8).bytes() < decoder(&whole).bytes() / 2);
    // An agent passes only the files and the version.
    let deployed =
        crate::start::load(&Config { version: Some(int8.version), ..config(plain.path()) }).unwrap();
    assert_eq!((deployed.version, decoder(&deployed).bytes()), (int8.version, decoder(&int8).bytes()));
    let text = refusal(&Config { version: Some(whole.version), ..config(quantized.path()) });
    assert!(text.contains("the directory has version"), "{text}");
}

#[test]
fn the_cache_fits_into_the_memory_that_the_process_may_use() {
    let directory = model();
    let loaded = crate::start::load(&config(directory.path())).unwrap();
    let model = decoder(&loaded);
    let bytes = |tokens| model.bytes() + model.config().kv_shape().bytes(tokens) as u64;
    let size = |kv_tokens, total, available| {
        let config = Config { kv_tokens, ..config(directory.path()) };
        let loaded = crate::start::load_within(&config, || Memory { total, available });
        loaded.map(|loaded| loaded.kv_tokens).map_err(|error| error.to_string())
    };
    assert_eq!(size(None, 1 << 30, 1 << 30), Ok(8 * tiny::CONTEXT));
    assert_eq!(size(None, 1 << 30, bytes(640)), Ok(320));
    assert_eq!(size(None, 1 << 30, bytes(64)), Ok(tiny::CONTEXT));
    assert_eq!(size(Some(1000), 1 << 30, 1 << 30), Ok(1008));
    assert_eq!(size(Some(1000), 1 << 30, bytes(640)), Ok(560));
    assert!(size(Some(1000), bytes(640), bytes(640)).unwrap_err().ends_with("lower kv_tokens"));
    assert!(size(None, bytes(64), bytes(64)).unwrap_err().ends_with("with --context-length"));
    assert!(size(None, bytes(0), bytes(0)).unwrap_err().starts_with("the weights need 1 MiB"));
}

#[test]
fn a_changed_bit_and_a_missing_file_are_found() {
    let directory = model();
    let weights = directory.path().join("model.safetensors");
    let mut bytes = fs::read(&weights).unwrap();
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    fs::write(&weights, &bytes).unwrap();
    let text = refusal(&config(directory.path()));
    assert!(text.contains("model.safetensors is damaged") && text.matches("sha256:").count() == 2, "{text}");
    fs::remove_file(&weights).unwrap();
    let text = refusal(&config(directory.path()));
    assert!(text.contains("model.safetensors is missing; copy the model again"), "{text}");
    fs::remove_file(directory.path().join("manifest.json")).unwrap();
    let text = refusal(&config(directory.path()));
    assert!(text.contains("manifest.json does not exist"), "{text}");
}

#[test]
fn files_that_do_not_fit_together_are_refused() {
    type Damage = fn(&Path);
    let damages: [(Damage, &str); 8] = [
        (
            |directory| {
                let mut bytes = fs::read(directory.join("model.safetensors")).unwrap();
                let middle = bytes.len() / 8 * 4;
                bytes[middle..middle + 4].copy_from_slice(&f32::NAN.to_le_bytes());
                fs::write(directory.join("model.safetensors"), bytes).unwrap();
            },
            ".weight contains NaN or infinity",
        ),
        (
            |directory| fs::write(directory.join("model.safetensors"), b"not safetensors").unwrap(),
            "not a safetensors file",
        ),
        (
            |directory| edit(&directory.join("config.json"), "\"hidden_size\":40", "\"hidden_size\":48"),
            "model.embed_tokens.weight has the shape [258, 40], but config.json requires [258, 48]",
        ),
        (
            |directory| {
                edit(&directory.join("config.json"), "\"num_hidden_layers\":2", "\"num_hidden_layers\":3");
            },
            "model.layers.2.input_layernorm.weight is missing",
        ),
        (|directory| edit(&directory.join("config.json"), "\"llama\"", "\"gpt2\""), "model_type is gpt2"),
        (
            |directory| edit(&directory.join("config.json"), "96", "64"),
            "has a context of 96 tokens, but the model supports only 64",
        ),
        (
            |directory| edit(&directory.join("tokenizer.json"), "\"BPE\"", "\"Strange\""),
            "tokenizer.json cannot be used",
        ),
        (|directory| edit(&directory.join("tokenizer_config.json"), "{% endfor %}", ""), "not valid Jinja"),
    ];
    for (damage, wanted) in damages {
        let directory = model();
        damage(directory.path());
        tiny::write_manifest(directory.path());
        let text = refusal(&config(directory.path()));
        assert!(text.contains(wanted), "{text}");
    }
}

#[test]
fn a_file_that_the_manifest_does_not_list_is_ignored() {
    let directory = model();
    fs::write(directory.path().join("chat_template.jinja"), "{% broken").unwrap();
    crate::start::load(&config(directory.path())).unwrap();
    let manifest = directory.path().join("manifest.json");
    edit(&manifest, "\"tokenizer_config.json\"", "\"other.json\"");
    let text = refusal(&config(directory.path()));
    assert!(text.contains("the manifest does not list tokenizer_config.json"), "{text}");
}

#[test]
fn unsupported_models_and_impossible_settings_are_refused() {
    let directory = model();
    let settings = [
        (Config { kv_tokens: Some(95), ..config(directory.path()) }, "raise kv_tokens to 96"),
        (Config { slots: 0, ..config(directory.path()) }, "slots must be at least 1"),
        (Config { slots: 4097, ..config(directory.path()) }, "slots must be at most 4096"),
        (Config { slots: usize::MAX, ..config(directory.path()) }, "slots must be at most 4096"),
        (Config { queue_max: usize::MAX, ..config(directory.path()) }, "queue_max must be at most 65536"),
        (Config { threads: NonZeroUsize::MAX, ..config(directory.path()) }, "threads must be at most 1024"),
        (Config { kv_tokens: Some(100_000_000_000_000), ..config(directory.path()) }, "lower kv_tokens"),
        (Config { kv_tokens: Some(usize::MAX), ..config(directory.path()) }, "lower kv_tokens"),
        (
            Config { prefill_chunk: usize::MAX, ..config(directory.path()) },
            "prefill_chunk must be at most 65536",
        ),
        (Config { prefill_chunk: 0, ..config(directory.path()) }, "prefill_chunk must be at least 1"),
    ];
    for (config, wanted) in settings {
        let text = refusal(&config);
        assert!(text.contains(wanted), "{text}");
    }
    for (from, to, wanted) in [
        ("\"llama\"", "\"mamba\"", "the architecture mamba is not supported"),
        ("\"float32\"", "\"int8\"", "the dtype int8 is not supported"),
    ] {
        let directory = model();
        edit(&directory.path().join("manifest.json"), from, to);
        let text = refusal(&config(directory.path()));
        assert!(text.contains(wanted), "{text}");
    }
}

#[tokio::test]
async fn an_engine_can_be_stopped_while_it_loads() {
    let shutdown = tokio_util::sync::CancellationToken::new();
    shutdown.cancel();
    crate::run(built_in::config(built_in::directory()), shutdown, None).await.unwrap();
}

#[tokio::test]
async fn a_busy_address_is_named() {
    let taken = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = taken.local_addr().unwrap();
    let config = Config { listen: address, ..built_in::config(built_in::directory()) };
    let error = crate::run(config, Default::default(), None).await.unwrap_err();
    assert!(matches!(&error, crate::RunError::Start(StartError::AddressBusy { .. })), "{error}");
    assert!(error.to_string().contains(&address.to_string()), "{error}");
}
