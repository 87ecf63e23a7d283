//! The weights of an adapter: a file that passes has no large or undefined number in any tensor of 32 bits.

#![no_main]

use libfuzzer_sys::fuzz_target;
use serde_json::{Map, Value};

#[expect(dead_code)]
#[path = "../../../region-agent/weights/src/lora.rs"]
mod lora;

async fn blocking<T>(work: impl FnOnce() -> T) -> T {
    work()
}

fuzz_target!(|file: &[u8]| {
    if lora::check_file(std::io::Cursor::new(file)).is_err() {
        return;
    }
    let (length, rest) = file.split_first_chunk().unwrap();
    let (header, data) = rest.split_at(usize::from_le_bytes(*length));
    for (name, tensor) in serde_json::from_slice::<Map<String, Value>>(header).unwrap() {
        if tensor["dtype"] == "F32" && name != "__metadata__" && !name.ends_with("alpha") {
            let [start, end] = [0, 1].map(|at| tensor["data_offsets"][at].as_u64().unwrap() as usize);
            assert!(data[start..end].as_chunks().0.iter().all(|it| f32::from_le_bytes(*it).abs() < 1024.0));
        }
    }
});
