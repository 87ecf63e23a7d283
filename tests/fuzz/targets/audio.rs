//! The length of audio, by which it is billed: whatever a header claims, the size of the file bounds it.

#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../../edge/stock/src/media/audio.rs"]
mod audio;

fuzz_target!(
    // The edge catches the panics of lofty, but the fuzzer's hook would abort first. One that escapes still fails.
    init: drop(std::panic::take_hook()),
    |file: &[u8]| {
        let seconds = audio::seconds(file);
        let bytes = file.len() as f64;
        if file.starts_with(b"RIFF") {
            // Samples take at least a bit each second.
            assert!((0.0..=8.0 * bytes).contains(&seconds), "{seconds}");
        } else {
            assert!(seconds <= bytes / 30.0, "{seconds}");
            assert!(seconds > 0.0 || file.is_empty(), "it is free");
        }
    }
);
