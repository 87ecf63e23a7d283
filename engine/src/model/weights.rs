//! Reads a model's weights from safetensors files, and packs its matrices for the kernels.
//!
//! Matrices are first only planned, so that their size is known before memory is taken, and so that an engine can use
//! those that another one has packed. Vectors are small, and are converted to f32.

use super::shared::{self, Shared};
use crate::backend::cpu::Cpu;
use crate::backend::float16;
use crate::backend::panel::{ALIGNMENT, Format, Matrix, PAIR};
use crate::manifest::Quantization;
use memmap2::Mmap;
use safetensors::{Dtype, SafeTensors};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::ModelVersion;

/// All tensors of a model, by name.
#[derive(Debug)]
pub struct Weights {
    tensors: BTreeMap<String, Tensor>,
    quantization: Option<Quantization>,
    /// Each with the place at which it begins.
    planned: Vec<(Tensor, Format, usize)>,
    /// The size of the planned matrices.
    bytes: usize,
}

/// Where a matrix is in [`Packed`].
#[derive(Debug)]
pub struct Place {
    features: usize,
    inputs: usize,
    format: Format,
    bytes: Range<usize>,
}

/// All matrices of a model.
#[derive(Debug)]
pub struct Packed(Shared);

/// Why weights cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WeightsError {
    #[error("cannot read {}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{} is not a safetensors file; copy the model again", path.display())]
    NotSafetensors { path: PathBuf, source: safetensors::SafeTensorError },
    #[error("the tensor {name} is missing from the model's safetensors files; copy the model again")]
    Missing { name: String },
    #[error(
        "the tensor {name} has the shape {found:?}, but config.json requires {expected:?}; the files are from different models"
    )]
    Shape { name: String, expected: Vec<usize>, found: Vec<usize> },
    #[error("the tensor {name} has the type {found:?}; convert the model to bfloat16, float16 or float32")]
    Dtype { name: String, found: Dtype },
    #[error(
        "the tensor {name} contains NaN or infinity; the model is damaged, or was converted to too narrow a type"
    )]
    NotFinite { name: String },
    #[error(
        "the weights need {} MiB, but this process may use only {} MiB more; raise its memory limit, or choose a \
         smaller model or `--quantize int8`",
        needed.div_ceil(1 << 20),
        available >> 20
    )]
    TooLarge { needed: u64, available: u64 },
    #[error("cannot keep the weights in memory")]
    Memory(#[source] io::Error),
}

#[derive(Debug, Clone)]
struct Tensor {
    name: String,
    path: PathBuf,
    file: Arc<File>,
    /// In the file.
    begin: usize,
    shape: Vec<usize>,
    dtype: Dtype,
}

impl Weights {
    /// Reads only the headers of the files.
    pub fn map(directory: &Path, names: impl Iterator<Item = impl AsRef<str>>) -> Result<Self, WeightsError> {
        let mut tensors = BTreeMap::new();
        for name in names.filter(|name| name.as_ref().ends_with(".safetensors")) {
            let path = directory.join(name.as_ref());
            let unreadable = |source| WeightsError::Unreadable { path: path.clone(), source };
            let file = Arc::new(File::open(&path).map_err(unreadable)?);
            // SAFETY: files of a model version are never changed in place; a new version is a new directory.
            let mapped = unsafe { Mmap::map(&*file) }.map_err(unreadable)?;
            let read = SafeTensors::deserialize(&mapped)
                .map_err(|source| WeightsError::NotSafetensors { path: path.clone(), source })?;
            for (name, view) in read.tensors() {
                let begin = view.data().as_ptr().addr() - mapped.as_ptr().addr();
                let (path, file, shape) = (path.clone(), Arc::clone(&file), view.shape().to_vec());
                tensors.insert(
                    usual_name(&name),
                    Tensor { name, path, file, begin, shape, dtype: view.dtype() },
                );
            }
        }
        Ok(Self { tensors, quantization: None, planned: Vec::new(), bytes: 0 })
    }

    #[must_use]
    pub fn quantized(self, quantization: Option<Quantization>) -> Self {
        Self { quantization, ..self }
    }

    /// The type of the embeddings, as `config.json` names it. Other matrices have the same.
    pub fn dtype(&self) -> Result<String, WeightsError> {
        let names = [EMBEDDINGS, "embeddings.word_embeddings.weight", "embeddings.tok_embeddings.weight"];
        let embeddings = names.into_iter().find_map(|name| self.tensors.get(&usual_name(name)));
        let found = embeddings.ok_or_else(|| WeightsError::Missing { name: EMBEDDINGS.to_owned() })?.dtype;
        Ok(match found {
            Dtype::BF16 => "bfloat16".to_owned(),
            Dtype::F16 => "float16".to_owned(),
            Dtype::F32 => "float32".to_owned(),
            other => format!("{other:?}").to_ascii_lowercase(),
        })
    }

    /// Plans a matrix with `features` rows.
    pub fn matrix(&mut self, name: &str, features: usize, inputs: usize) -> Result<Place, WeightsError> {
        let tensor = self.take(name, &[features, inputs])?;
        let format = match (self.quantization, tensor.format()?) {
            (Some(Quantization::Int8), _) => Format::Int8,
            (None, own) => own,
        };
        let begin = self.bytes;
        self.bytes += format.bytes(features, inputs);
        debug_assert!(self.bytes.is_multiple_of(ALIGNMENT));
        self.planned.push((tensor, format, begin));
        Ok(Place { features, inputs, format, bytes: begin..self.bytes })
    }

    /// Takes a vector, converted to f32.
    pub fn vector(&mut self, name: &str, length: usize) -> Result<Vec<f32>, WeightsError> {
        self.take(name, &[length])?.read(0..length)
    }

    /// Takes a small matrix that is not multiplied, converted to f32.
    pub fn table(&mut self, name: &str, [rows, width]: [usize; 2]) -> Result<Vec<f32>, WeightsError> {
        self.take(name, &[rows, width])?.read(0..rows * width)
    }

    /// Splits a layer that has `N` layers of this shape on top of each other, with its bias if it has one. Returns
    /// their names.
    pub fn unstack<const N: usize>(
        &mut self,
        stem: &str,
        [features, inputs]: [usize; 2],
    ) -> Result<[String; N], WeightsError> {
        let mut stacks = vec![("weight", self.take(&format!("{stem}.weight"), &[N * features, inputs])?)];
        let bias = format!("{stem}.bias");
        if self.tensors.contains_key(&bias) {
            stacks.push(("bias", self.take(&bias, &[N * features])?));
        }
        let names = std::array::from_fn(|part| format!("{stem}.{part}"));
        for (kind, mut tensor) in stacks {
            tensor.shape[0] = features;
            for name in &names {
                self.tensors.insert(format!("{name}.{kind}"), tensor.clone());
                tensor.begin += tensor.shape.iter().product::<usize>() * tensor.dtype.bitsize() / 8;
            }
        }
        Ok(names)
    }

    /// Packs the planned matrices into at most `available` bytes, unless another engine has done so for this version.
    pub fn pack(self, version: ModelVersion, available: u64, cpu: &Cpu) -> Result<Packed, WeightsError> {
        let name = format!("rhumb-weights-{version}");
        let first = self.planned.first().filter(|_| self.bytes >= SHARED_BYTES_MIN);
        let _turn = first.and_then(|(tensor, ..)| shared::take_turn(&tensor.path));
        let found = first.and_then(|_| Shared::find(&name));
        if let Some(found) = found.filter(|found| found.bytes.len() == self.bytes) {
            return Ok(Packed(found));
        }
        if self.bytes as u64 > available {
            return Err(WeightsError::TooLarge { needed: self.bytes as u64, available });
        }
        let file = Shared::create(&name).map_err(WeightsError::Memory)?;
        for (tensor, format, begin) in &self.planned {
            let (features, inputs) = (tensor.shape[0], tensor.shape[1]);
            let pack_pair = |pair: usize| {
                let numbers = tensor.read(pair * PAIR * inputs..features.min((pair + 1) * PAIR) * inputs)?;
                let mut piece = Vec::new();
                cpu.pack(*format, &numbers, inputs, &mut piece);
                file.write_all_at(&piece, (begin + pair * piece.len()) as u64).map_err(WeightsError::Memory)
            };
            cpu.map(features.div_ceil(PAIR), true, &pack_pair).into_iter().collect::<Result<(), _>>()?;
        }
        Shared::seal(file).map(Packed).map_err(WeightsError::Memory)
    }

    fn take(&mut self, name: &str, shape: &[usize]) -> Result<Tensor, WeightsError> {
        let tensor = self
            .tensors
            .remove(&usual_name(name))
            .ok_or_else(|| WeightsError::Missing { name: name.to_owned() })?;
        if tensor.shape != shape {
            let (name, expected, found) = (name.to_owned(), shape.to_vec(), tensor.shape);
            return Err(WeightsError::Shape { name, expected, found });
        }
        Ok(tensor)
    }
}

impl Packed {
    pub fn matrix(&self, place: &Place) -> Matrix<'_> {
        let Place { features, inputs, format, .. } = *place;
        Matrix { features, inputs, format, bytes: &self.0.bytes[place.bytes.clone()] }
    }

    pub fn bytes(&self) -> u64 {
        self.0.bytes.len() as u64
    }
}

impl Tensor {
    fn format(&self) -> Result<Format, WeightsError> {
        match self.dtype {
            Dtype::F32 => Ok(Format::F32),
            Dtype::F16 => Ok(Format::F16),
            Dtype::BF16 => Ok(Format::Bf16),
            found => Err(WeightsError::Dtype { name: self.name.clone(), found }),
        }
    }

    /// Some of the numbers. They are not mapped, or the process would hold the model twice.
    fn read(&self, range: Range<usize>) -> Result<Vec<f32>, WeightsError> {
        let (format, size) = (self.format()?, self.dtype.bitsize() / 8);
        let mut bytes = vec![0; range.len() * size];
        let read = self.file.read_exact_at(&mut bytes, (self.begin + range.start * size) as u64);
        read.map_err(|source| WeightsError::Unreadable { path: self.path.clone(), source })?;
        let halves = bytes.as_chunks().0.iter().map(|half| u16::from_le_bytes(*half));
        let numbers: Vec<f32> = match format {
            Format::Bf16 => halves.map(|bits| f32::from_bits(u32::from(bits) << 16)).collect(),
            Format::F16 => halves.map(float16::widen).collect(),
            _ => bytes.as_chunks().0.iter().map(|word| f32::from_le_bytes(*word)).collect(),
        };
        // Without an early exit, the loop is vectorised.
        if numbers.iter().fold(true, |all, number| all & number.is_finite()) {
            Ok(numbers)
        } else {
            Err(WeightsError::NotFinite { name: self.name.clone() })
        }
    }
}

/// Only models that were saved with a head have a prefix, and the first BERTs had other words for their norms.
fn usual_name(name: &str) -> String {
    let prefixes = ["model.", "bert.", "roberta.", "mpnet.", "distilbert.", "deberta."];
    let name = prefixes.into_iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
    name.replace("LayerNorm.gamma", "LayerNorm.weight").replace("LayerNorm.beta", "LayerNorm.bias")
}

pub const EMBEDDINGS: &str = "model.embed_tokens.weight";
/// Smaller models are packed faster than they are found.
const SHARED_BYTES_MIN: usize = 16 << 20;
