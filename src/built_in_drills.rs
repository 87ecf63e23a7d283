//! The drills that consoles list, at voters and in sandboxes.

use scenario::{BUILT_IN, Drill};
use std::sync::LazyLock;

pub static DRILLS: LazyLock<Vec<console::Drill>> = LazyLock::new(|| {
    let listed = |&(name, text): &(&'static str, &str)| {
        let Drill { title, promise, hypothesis, .. } = Drill::parse(text).ok()?;
        Some(console::Drill { name, title, promise: promise.to_string(), hypothesis })
    };
    BUILT_IN.iter().filter_map(listed).collect()
});
