//! Checks that `src/v1.rs` and `src/keda.rs` match the contracts. After a change to a contract, regenerate it:
//!
//! ```text
//! RHUMB_GOLDEN=write cargo test -p rhumb-proto generated
//! ```

use std::fs;
use std::path::Path;

#[test]
fn generated_code_is_up_to_date() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let contracts = [
        "intent",
        "watch",
        "signal",
        "identity",
        "quota",
        "metering",
        "raft",
        "cluster",
        "responses",
        "access",
        "process",
        "files",
    ]
    .map(|name| format!("rhumb/v1/{name}.proto"));
    check(root, &contracts, "rhumb.v1.rs", "src/v1.rs");
    check(root, &["keda/externalscaler.proto".to_owned()], "externalscaler.rs", "src/keda.rs");
}

fn check(root: &Path, contracts: &[String], output: &str, committed: &str) {
    let out = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let descriptors = protox::compile(contracts, [root]).unwrap();
    tonic_prost_build::configure().bytes(".").out_dir(out).compile_fds(descriptors).unwrap();
    let generated = fs::read_to_string(out.join(output)).unwrap();
    let committed = root.join(committed);
    if std::env::var("RHUMB_GOLDEN").is_ok_and(|value| value == "write") {
        fs::write(&committed, &generated).unwrap();
    }
    let is_current = fs::read_to_string(&committed).unwrap_or_default() == generated;
    assert!(
        is_current,
        "{} is out of date; regenerate it as described at the top of this test",
        committed.display()
    );
}
