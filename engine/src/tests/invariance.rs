//! A token has the same bits however it is computed: alone, in a chunk, in a batch, on several threads, with other
//! instructions, in other blocks. Resumed streams depend on this.

use crate::backend::cpu::Isa;
use crate::model::{Model, Part};
use crate::tests::{built_in, tiny};
use safetensors::Dtype;
use std::path::Path;

fn bits(logits: &[f32]) -> Vec<u32> {
    logits.iter().map(|logit| logit.to_bits()).collect()
}

/// Tokens that no two sequences share.
fn tokens(seed: u32, length: usize) -> Vec<u32> {
    (0..length as u32).map(|at| (seed * 7919 + at * 104_729 + at * at) % 256).collect()
}

/// All sequences in one cache, their blocks interleaved, all in each step: logits at the end of each chunk.
fn together(model: &Model, sequences: &[Vec<u32>], chunk: usize) -> Vec<Vec<Vec<f32>>> {
    let count = sequences.len();
    let blocks_each = sequences.iter().map(Vec::len).max().unwrap().div_ceil(16);
    let mut cache = model.cache(count * blocks_each);
    let tables: Vec<Vec<u32>> = (0..count)
        .map(|number| (0..blocks_each).map(|block| (block * count + number) as u32).collect())
        .collect();
    let mut all = vec![Vec::new(); count];
    for from in (0..).step_by(chunk) {
        let running: Vec<usize> = (0..count).filter(|number| from < sequences[*number].len()).collect();
        if running.is_empty() {
            return all;
        }
        let part = |number: &usize| {
            let sequence = &sequences[*number];
            let tokens = &sequence[from..sequence.len().min(from + chunk)];
            Part { tokens, from, blocks: &tables[*number], logits: true }
        };
        let parts: Vec<Part<'_>> = running.iter().map(part).collect();
        let logits = model.forward(&mut cache, &parts, &|| ());
        let rows = logits.chunks_exact(logits.len() / running.len());
        for (number, row) in running.into_iter().zip(rows) {
            all[number].push(row.to_vec());
        }
    }
    unreachable!("sequences are finite")
}

/// `hash` is that of all logits, which must be the same on every machine and in every release of an arithmetic.
fn check(directory: &Path, length: usize, hash: &str) {
    let model = built_in::load(directory, 1, Isa::best_supported());
    let sequences: Vec<Vec<u32>> = (0..8).map(|seed| tokens(seed, length - 3 * seed as usize)).collect();
    // The measure of everything: each token decoded alone, on one thread.
    let alone: Vec<Vec<Vec<f32>>> =
        sequences.iter().map(|tokens| built_in::logits(&model, tokens, 1)).collect();
    let bytes: Vec<u8> = alone.iter().flatten().flatten().flat_map(|logit| logit.to_le_bytes()).collect();
    assert_eq!(&blake3::hash(&bytes).to_hex()[..16], hash, "other bits need a new `ARITHMETIC`");
    let distinct: std::collections::BTreeSet<_> = alone[0].iter().map(|logits| bits(logits)).collect();
    assert!(distinct.len() > length / 2, "the model sees no difference between positions");
    let compare = |model: &Model, batch: usize, chunk: usize, what: &str| {
        let found = together(model, &sequences[..batch], chunk);
        for (number, found) in found.iter().enumerate() {
            for (at, logits) in found.iter().enumerate() {
                let position = (at * chunk + chunk).min(sequences[number].len()) - 1;
                let wanted = bits(&alone[number][position]);
                assert!(bits(logits) == wanted, "{what}: batch {batch}, chunk {chunk}, position {position}");
            }
        }
    };
    for chunk in [1, 2, 3, 7, 16, 17, 33, 1000] {
        compare(&model, 1, chunk, "chunks");
    }
    for batch in 2..=8 {
        compare(&model, batch, 1, "batches");
    }
    compare(&model, 5, 11, "both");
    compare(&built_in::load(directory, 1, Isa::Scalar), 2, 19, "the definition");
    for threads in 2..=4 {
        let model = built_in::load(directory, threads, Isa::best_supported());
        compare(&model, 8, 1, &format!("{threads} threads"));
        compare(&model, 3, 19, &format!("{threads} threads"));
    }
}

#[test]
fn the_built_in_model_has_the_same_bits_in_every_way() {
    check(&built_in::directory(), 60, "d6c56d05359b2664");
}

#[test]
fn models_of_odd_shapes_have_the_same_bits_in_every_way() {
    let tied = tiny::Shape { tied: true, dtype: Dtype::BF16, kv_heads: 1, head_dim: 18, ..tiny::ODD };
    let wide = tiny::Shape { dtype: Dtype::F16, heads: 2, kv_heads: 2, head_dim: 64, ..tiny::ODD };
    for (shape, is_int8, hash) in [
        (tiny::ODD, false, "e42f20d4c70e67ab"),
        (tied, false, "258912788fda3f46"),
        (wide, false, "1c5479f7834657c2"),
        (tied, true, "2f841493ef5816f9"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        tiny::write(directory.path(), shape);
        if is_int8 {
            tiny::quantize(directory.path());
        }
        check(directory.path(), 50, hash);
    }
}
