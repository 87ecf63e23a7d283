//! Stores the keys and values of all sequences, in blocks of positions.
//!
//! Both are stored as panels, so that attention is a product like any other. The keys of a block are one panel, whose
//! features are the positions. Its values are panels whose inputs are the positions. `crate::kv` decides which sequence
//! uses which block.

use super::Location;
use crate::backend::panel::{F16Line, LANES, Line, PAIR, lines, lines_mut};
use crate::kv::BLOCK_TOKENS;
use memmap2::MmapMut;
use std::marker::PhantomData;
use std::ops::Range;

/// All blocks, for all layers. A page takes memory once it is written.
#[derive(Debug)]
pub struct KvCache<L = F16Line> {
    shape: KvShape,
    blocks: usize,
    /// By layer, head and block, so that a head's neighbouring blocks are read in order.
    memory: MmapMut,
    line: PhantomData<L>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KvShape {
    pub layers: usize,
    /// Heads of keys and values. Several query heads may share one.
    pub heads: usize,
    pub head_dim: usize,
}

/// One head in all blocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct KvHead<'a, L> {
    keys: &'a [L],
    values: &'a [L],
    /// The lines of one block.
    width: usize,
}

impl KvShape {
    /// The size of a cache for `tokens`.
    pub fn bytes(self, tokens: usize) -> u128 {
        let factors = [tokens, 2 * self.layers, self.heads, self.width(), size_of::<F16Line>() / LANES];
        factors.into_iter().fold(1, |bytes, factor| bytes.saturating_mul(factor as u128))
    }

    /// The numbers of a head, filled up to whole pairs of panels.
    pub(super) fn width(self) -> usize {
        self.head_dim.next_multiple_of(PAIR)
    }
}

impl<L: Line> KvCache<L> {
    pub fn new(shape: KvShape, blocks: usize) -> std::io::Result<Self> {
        let lines = 2 * shape.layers * shape.heads * blocks * shape.width();
        Ok(Self { shape, blocks, memory: MmapMut::map_anon(lines * size_of::<L>())?, line: PhantomData })
    }

    pub fn shape(&self) -> KvShape {
        self.shape
    }

    /// Stores the keys and values of each row.
    pub fn write(&mut self, layer: usize, locations: &[Location<'_>], keys: &[f32], values: &[f32]) {
        let (KvShape { heads, head_dim, .. }, width) = (self.shape, self.shape.width());
        for head in 0..heads {
            let range = self.range(layer, head);
            let (all_keys, all_values) =
                lines_mut::<L>(&mut self.memory)[range].split_at_mut(self.blocks * width);
            for (row, Location { position, blocks }) in locations.iter().enumerate() {
                let (begin, slot) =
                    (blocks[position / BLOCK_TOKENS] as usize * width, position % BLOCK_TOKENS);
                let from = (row * heads + head) * head_dim;
                for (line, key) in all_keys[begin..].iter_mut().zip(&keys[from..][..head_dim]) {
                    line.set(slot, &[*key]);
                }
                for (panel, values) in values[from..][..head_dim].chunks(LANES).enumerate() {
                    let line = &mut all_values[begin + panel * BLOCK_TOKENS + slot];
                    values.iter().enumerate().for_each(|(lane, value)| line.set(lane, &[*value]));
                }
            }
        }
    }

    pub(super) fn head(&self, layer: usize, head: usize) -> KvHead<'_, L> {
        let width = self.shape.width();
        let (keys, values) = lines(&self.memory)[self.range(layer, head)].split_at(self.blocks * width);
        KvHead { keys, values, width }
    }

    fn range(&self, layer: usize, head: usize) -> Range<usize> {
        let (number, length) = (layer * self.shape.heads + head, 2 * self.blocks * self.shape.width());
        number * length..(number + 1) * length
    }
}

impl<'a, L> KvHead<'a, L> {
    /// One line for each number of a key.
    #[inline(always)]
    pub(super) fn keys(&self, block: u32) -> &'a [L] {
        &self.keys[block as usize * self.width..][..self.width]
    }

    /// For each sixteen numbers of a value, one line for each position.
    #[inline(always)]
    pub(super) fn values(&self, block: u32) -> &'a [L] {
        &self.values[block as usize * self.width..][..self.width]
    }
}

const _: () = assert!(BLOCK_TOKENS == LANES, "the keys of a block are one panel");
