//! Compares the kernels with their definitions, bit by bit.

use super::*;
use crate::backend::float16::{narrow, widen};
use crate::backend::panel::{BLOCK, F16Line, Format, Int8Inputs, Int8Line, LANES, Line};
use memmap2::MmapMut;

/// Numbers whose sum differs with every order.
fn rough(count: usize, seed: u32) -> Vec<f32> {
    let mut state = seed.wrapping_mul(2_654_435_761).wrapping_add(1);
    let mut next = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 8) as f32 / (1 << 23) as f32 - 1.0
    };
    (0..count).map(|_| next() * libm::exp10f(3.0 * next())).collect()
}

fn bits(values: &[f32]) -> Vec<u32> {
    values.iter().map(|value| value.to_bits()).collect()
}

fn cpus() -> Vec<Cpu> {
    let cpu = |isa, threads| Cpu::with_isa(NonZeroUsize::new(threads).unwrap(), isa).unwrap();
    Isa::supported().into_iter().flat_map(|isa| [cpu(isa, 1), cpu(isa, 3)]).collect()
}

fn packed(format: Format, weights: &[f32], inputs: usize) -> MmapMut {
    let mut bytes = Vec::new();
    format.pack(weights, inputs, &mut bytes);
    for isa in Isa::supported() {
        let mut same = Vec::new();
        Cpu::with_isa(NonZeroUsize::MIN, isa).unwrap().pack(format, weights, inputs, &mut same);
        assert!(same == bytes, "{isa:?} packs {format:?} differently");
    }
    let mut aligned = MmapMut::map_anon(format.bytes(weights.len() / inputs, inputs)).unwrap();
    aligned.copy_from_slice(&bytes);
    aligned
}

/// One element of a product, without tiles or vectors.
fn defined(format: Format, weights: &[f32], x: &[f32]) -> f32 {
    let chain =
        |round: fn(f32) -> f32| weights.iter().zip(x).fold(0.0, |sum, (w, x)| round(*w).mul_add(*x, sum));
    match format {
        Format::F32 => chain(|weight| weight),
        Format::F16 => chain(|weight| widen(narrow(weight))),
        Format::Bf16 => chain(|weight| f32::from_bits(weight.to_bits() >> 16 << 16)),
        Format::Int8 => weights.chunks(BLOCK).zip(x.chunks(BLOCK)).fold(0.0, |sum, (weights, x)| {
            let (mut line, x) = (Int8Line::default(), Int8Inputs::new(x));
            line.set(0, weights);
            let product = |at: usize| i32::from(line.groups[at / 4][0][at % 4]) * i32::from(x.values[at]);
            ((0..BLOCK).map(product).sum::<i32>() as f32).mul_add(line.scales.get(0, 0) * x.scale, sum)
        }),
    }
}

#[test]
fn rows_threads_and_instructions_do_not_change_a_product() {
    let cpus = cpus();
    let shapes =
        (1..=13).map(|rows| (33, 37, rows)).chain([(1, 1, 1), (64, 32, 3), (100, 70, 53), (513, 300, 1)]);
    for (features, inputs, rows) in shapes {
        let (weights, x) = (rough(features * inputs, 1), rough(rows * inputs, 2));
        for format in [Format::F32, Format::F16, Format::Bf16, Format::Int8] {
            let row = |x| weights.chunks(inputs).map(move |weights| defined(format, weights, x));
            let wanted: Vec<f32> = x.chunks(inputs).flat_map(row).collect();
            let matrix = Matrix { features, inputs, format, bytes: &packed(format, &weights, inputs) };
            for cpu in &cpus {
                assert!(
                    bits(&cpu.matmul(&x, matrix)) == bits(&wanted),
                    "{cpu:?} {format:?} {features} {rows}"
                );
            }
        }
    }
}

#[test]
fn int8_keeps_the_largest_numbers_and_the_smallest() {
    // All integers are ±127 in the first two cases, where a sum of 16 bits is closest to saturating.
    for (weight, input) in
        [(127.0, -3.0), (-127.0, -3.0), (1e-20, 1e20), (0.0, 1.0), (1.0, 1e-44), (1e-44, 0.0)]
    {
        let bytes = packed(Format::Int8, &[weight; LANES * BLOCK], BLOCK);
        let matrix = Matrix { features: LANES, inputs: BLOCK, format: Format::Int8, bytes: &bytes };
        for cpu in cpus() {
            let (found, wanted) = (cpu.matmul(&[input; BLOCK], matrix)[LANES - 1], 32.0 * weight * input);
            assert!((found - wanted).abs() <= wanted.abs() / 250.0 + 1e-30, "{found}, not {wanted}");
        }
    }
}

#[test]
fn keys_and_values_beyond_float16_saturate() {
    let mut cache = KvCache::<F16Line>::new(KvShape { layers: 1, heads: 1, head_dim: 2 }, 1).unwrap();
    let locations = [0, 1].map(|position| Location { position, blocks: &[0] });
    cache.write(0, &locations, &[1e9, 0.0, -1e9, 0.0], &[1e9, 2.0, 3.0, f32::NEG_INFINITY]);
    for cpu in cpus() {
        let found = cpu.attend(&[1.0, 0.0, -1.0, 0.0], &cache, 0, &locations);
        assert_eq!(found, [65_504.0, 2.0, 3.0, -65_504.0]);
    }
}

/// The steps of a layer, whose hash `tests/emulated-kernels` checks on other processors too.
#[test]
fn a_layer_has_the_same_hash_on_every_processor() {
    let (shape, heads, rows) = (KvShape { layers: 1, heads: 2, head_dim: 34 }, 6, 41);
    let width = heads * shape.head_dim;
    let locations: Vec<_> = (0..rows).map(|position| Location { position, blocks: &BLOCKS }).collect();
    static BLOCKS: [u32; 3] = [2, 0, 1];
    for (format, wanted) in [(Format::Bf16, 0xca33_b59b_5f8a_02e6), (Format::Int8, 0x1dab_ff39_9d6c_ab72)] {
        let bytes = packed(format, &rough(width * 50, 1), 50);
        for cpu in cpus() {
            let x = cpu
                .matmul(&rough(rows * 50, 2), Matrix { features: width, inputs: 50, format, bytes: &bytes });
            let mut x = cpu.rms_norm(&x, &vec![0.01; width], 1e-5);
            cpu.rotate(&mut x, heads, shape.head_dim, &rough(rows * 17, 3), &rough(rows * 17, 4));
            let mut cache = KvCache::<F16Line>::new(shape, BLOCKS.len()).unwrap();
            cache.write(0, &locations, &x, &rough(x.len(), 5));
            let mut out = cpu.attend(&x, &cache, 0, &locations);
            cpu.silu_mul(&mut out, &x);
            assert!(out.iter().all(|number| number.is_finite()));
            let hash = hash(&out);
            eprintln!("{format:?} with {}: {hash:#018x}", cpu.isa().name());
            assert_eq!(hash, wanted, "other bits need a new `ARITHMETIC`");
        }
    }
}

/// With the hash, `tests/emulated-kernels` checks these on other processors too.
#[test]
fn the_attention_of_encoders_has_the_same_hash_on_every_processor() {
    let (heads, head_dim, texts) = (2, 34, [0..70, 70..71, 71..90]);
    let small = |rows: usize, seed| {
        Vec::from_iter(rough(rows * heads * head_dim, seed).into_iter().map(|x| x / 100.0))
    };
    let [queries, keys, values] = [1, 2, 3].map(|seed| small(90, seed));
    let buckets = &Buckets::new(70, |distance| (distance.clamp(-20, 19) + 20) as usize);
    let (first, second) = (&small(40, 4), &small(40, 5));
    let distances = [
        Distance::Ignored,
        Distance::Window(9),
        Distance::Biases { buckets, biases: first },
        Distance::Disentangled { buckets, queries: first, keys: second },
    ];
    for cpu in cpus() {
        let attend = |distance| {
            let all = WholeTexts {
                queries: &queries,
                keys: &keys,
                values: &values,
                texts: &texts,
                heads,
                head_dim,
                distance,
            };
            cpu.attend_whole(all, &|| ())
        };
        let mut out = distances.map(attend).concat();
        cpu.layer_norm(&mut out, &rough(head_dim, 6), 1e-5);
        cpu.gelu(&mut out);
        assert!(out.iter().all(|number| number.is_finite()));
        assert_eq!(hash(&out), 0x0f73_dc6b_4479_4098, "{:?}", cpu.isa());
    }
}

fn hash(values: &[f32]) -> u64 {
    bits(values).into_iter().fold(0, |hash, bits| (hash ^ u64::from(bits)).wrapping_mul(0x0100_0000_01b3))
}
