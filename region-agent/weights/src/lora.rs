//! Checks the numbers in the weights of an adapter.
//!
//! Engines load whatever a diverged training has left. NaN then stays in their KV cache, and empties the responses of other
//! tenants. The file is read in pieces, since it may have gigabytes; the crate `safetensors` needs it whole.

use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use types::intent::Adapter;

#[derive(Debug, thiserror::Error)]
pub enum BadWeights {
    #[error("cannot read its {}", Adapter::WEIGHTS)]
    Read(#[from] io::Error),
    #[error("its {} is empty, cut off, a pointer of Git LFS, or in another format", Adapter::WEIGHTS)]
    Format,
    #[error("its tensor {0:?} has NaN or infinite weights; its training has diverged")]
    NotFinite(String),
    #[error(
        "its tensor {0:?} has weights of 1024 or more, which overflow in engines; its training has diverged"
    )]
    Huge(String),
}

#[derive(Deserialize)]
struct Tensor {
    dtype: String,
    data_offsets: [u64; 2],
}

/// A type of number. Without the sign, its highest 16 bits are ordered like its magnitude.
struct Float {
    bytes: usize,
    /// Those bits for 1024, and for infinity. Trained weights are below 10.
    huge: u16,
    infinite: u16,
}

/// `directory` has the files of the adapter.
pub async fn check(directory: &Path) -> Result<(), BadWeights> {
    let path = directory.join(Adapter::WEIGHTS);
    crate::blocking(|| check_file(File::open(path)?)).await
}

/// The same for its file of weights.
pub fn check_file(mut file: impl Read + Seek) -> Result<(), BadWeights> {
    let size = file.seek(SeekFrom::End(0))?;
    let tensors = read_header(&mut file, size)?;
    let data = file.stream_position()?;
    let mut unread = size - data;
    for (name, Tensor { dtype, data_offsets: [start, end] }) in tensors {
        // Tensors that overlap could have the file read any number of times.
        if start > end || end > size - data || end - start > unread {
            return Err(BadWeights::Format);
        }
        unread -= end - start;
        let Some(float) = Float::from_name(&dtype) else { continue };
        file.seek(SeekFrom::Start(data + start))?;
        let largest = float.largest(file.by_ref().take(end - start))?;
        let shown = || name.chars().take(NAME_SHOWN_MAX).collect();
        if largest >= float.infinite {
            return Err(BadWeights::NotFinite(shown()));
        }
        // Some tools save the scale beside the weights.
        if largest >= float.huge && !name.ends_with("alpha") {
            return Err(BadWeights::Huge(shown()));
        }
    }
    Ok(())
}

/// The file begins with the length of its header, which is JSON.
fn read_header(file: &mut (impl Read + Seek), size: u64) -> Result<Vec<(String, Tensor)>, BadWeights> {
    let rest = size.checked_sub(8).ok_or(BadWeights::Format)?;
    let mut length = [0; 8];
    file.rewind()?;
    file.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    if length > rest.min(HEADER_BYTES_MAX) {
        return Err(BadWeights::Format);
    }
    let mut header = vec![0; length as usize];
    file.read_exact(&mut header)?;
    let mut entries: BTreeMap<String, serde_json::Value> =
        serde_json::from_slice(&header).map_err(|_| BadWeights::Format)?;
    entries.remove("__metadata__");
    let tensor = |(name, entry)| Ok((name, serde_json::from_value(entry).map_err(|_| BadWeights::Format)?));
    entries.into_iter().map(tensor).collect()
}

impl Float {
    fn from_name(dtype: &str) -> Option<Self> {
        Some(match dtype {
            "F16" => Self { bytes: 2, huge: 0x6400, infinite: 0x7c00 },
            "BF16" => Self { bytes: 2, huge: 0x4480, infinite: 0x7f80 },
            "F32" => Self { bytes: 4, huge: 0x4480, infinite: 0x7f80 },
            "F64" => Self { bytes: 8, huge: 0x4090, infinite: 0x7ff0 },
            "F8_E4M3" => Self { bytes: 1, huge: 0x7f00, infinite: 0x7f00 },
            "F8_E5M2" => Self { bytes: 1, huge: 0x6400, infinite: 0x7c00 },
            _ => return None,
        })
    }

    /// The highest bits of the number with the largest magnitude.
    fn largest(&self, mut numbers: impl Read) -> io::Result<u16> {
        let mut piece = Vec::new();
        let mut largest = 0;
        while numbers.by_ref().take(PIECE_BYTES).read_to_end(&mut piece)? > 0 {
            for number in piece.chunks_exact(self.bytes) {
                let low = if let [.., low, _] = number { *low } else { 0 };
                largest = u16::from_le_bytes([low, number[self.bytes - 1] & 0x7f]).max(largest);
            }
            piece.clear();
        }
        Ok(largest)
    }
}

/// Enough for an adapter on each expert of the largest models, with 140,000 tensors.
const HEADER_BYTES_MAX: u64 = 32 << 20;
const PIECE_BYTES: u64 = 1 << 20;
const NAME_SHOWN_MAX: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    fn verdict(dtype: &str, offsets: [usize; 2], data: &[u8]) -> &'static str {
        let header =
            json!({"__metadata__": {"format": "pt"}, "a": {"dtype": dtype, "data_offsets": offsets}})
                .to_string();
        match check_file(io::Cursor::new([&header.len().to_le_bytes(), header.as_bytes(), data].concat())) {
            Ok(()) => "good",
            Err(BadWeights::Huge(_)) => "huge",
            Err(BadWeights::NotFinite(_)) => "not finite",
            Err(BadWeights::Format | BadWeights::Read(_)) => "format",
        }
    }

    #[test]
    fn the_last_number_of_a_long_tensor_counts_in_each_type() {
        for (number, half, expected) in [
            (-1023.0, 0xe3fe_u16, "good"),
            (-1024.0, 0xe400, "huge"),
            (f32::NEG_INFINITY, 0xfc00, "not finite"),
            (f32::NAN, 0x7e00, "not finite"),
        ] {
            let single = number.to_le_bytes();
            let double = f64::from(number).to_le_bytes();
            let half = half.to_le_bytes();
            for (dtype, last) in [
                ("F32", &single[..]),
                ("BF16", &single[2..]),
                ("F64", &double),
                ("F16", &half),
                ("F8_E5M2", &half[1..]),
            ] {
                let data = [&vec![0; PIECE_BYTES as usize][..], last].concat();
                assert_eq!(verdict(dtype, [0, data.len()], &data), expected, "{number} as {dtype}");
            }
        }
    }

    proptest! {
        #[test]
        fn a_tensor_outside_of_its_file_is_a_wrong_format(start in 0..20_usize, end in prop_oneof![0..20_usize, Just(usize::MAX)], junk: Vec<u8>) {
            prop_assert_eq!(verdict("F32", [start, end], &[0; 10]) == "good", start <= end && end <= 10);
            prop_assert!(matches!(check_file(io::Cursor::new(junk)), Err(BadWeights::Format)));
        }
    }
}
