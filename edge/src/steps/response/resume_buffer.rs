//! Limits the memory that an edge uses to make streams resumable: request bodies, and the ids of delivered tokens.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use types::ResumeLine;

/// The memory limit that all streams of an edge share.
#[derive(Debug)]
pub(crate) struct ResumeBuffer {
    held: AtomicUsize,
    bytes_max: usize,
}

/// The ids of a stream's delivered tokens, and its share of the [`ResumeBuffer`], which a resume needs.
#[derive(Debug)]
pub(crate) struct ResumeState {
    buffer: Arc<ResumeBuffer>,
    tokens: usize,
    /// The ids, as [`bytes_of`] encodes them. Blocks are filled one after another and never copied. A growing buffer
    /// would leave its old copies unused in the allocator, which would double the memory of each stream.
    #[expect(clippy::vec_box, reason = "without, all blocks would be copied as their number grows")]
    blocks: Vec<Box<[u8; BLOCK_BYTES]>>,
    bytes: usize,
    held: usize,
}

/// The buffer has no space for the stream, or the response is too long to be resumed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Full;

impl ResumeBuffer {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { held: AtomicUsize::new(0), bytes_max })
    }

    /// Whether less than half of the memory is in use. It may still fill up before a stream ends.
    pub(crate) fn has_room(&self) -> bool {
        self.held.load(Relaxed) < self.bytes_max / 2
    }

    /// Reserves space for the body of a stream's request. The tokens are added later.
    pub(crate) fn keep(self: &Arc<Self>, body_bytes: usize) -> Result<ResumeState, Full> {
        let mut kept = ResumeState { buffer: self.clone(), tokens: 0, blocks: Vec::new(), bytes: 0, held: 0 };
        kept.hold(body_bytes)?;
        Ok(kept)
    }
}

impl ResumeState {
    /// All added ids, in order.
    pub(crate) fn token_ids(&self) -> Vec<u32> {
        let mut ids = Vec::with_capacity(self.tokens);
        let (mut id, mut shift) = (0, 0);
        for byte in self.blocks.iter().flat_map(|block| block.iter()).take(self.bytes) {
            id |= u32::from(byte & !MORE) << shift;
            shift += 7;
            if byte & MORE == 0 {
                ids.push(id);
                (id, shift) = (0, 0);
            }
        }
        ids
    }

    pub(crate) fn add(&mut self, token_ids: &[u32]) -> Result<(), Full> {
        let bytes = self.bytes + token_ids.iter().map(|id| bytes_of(*id).count()).sum::<usize>();
        if !ResumeLine::is_bounded(self.tokens + token_ids.len()) {
            return Err(Full);
        }
        let more = bytes.div_ceil(BLOCK_BYTES) - self.blocks.len();
        if more > 0 {
            self.hold(more * BLOCK_BYTES)?;
            self.blocks.extend((0..more).map(|_| Box::new([0; BLOCK_BYTES])));
        }
        for byte in token_ids.iter().flat_map(|id| bytes_of(*id)) {
            self.blocks[self.bytes / BLOCK_BYTES][self.bytes % BLOCK_BYTES] = byte;
            self.bytes += 1;
        }
        self.tokens += token_ids.len();
        Ok(())
    }

    /// Reserves more space.
    pub(crate) fn hold(&mut self, bytes: usize) -> Result<(), Full> {
        // Counted until the drop even if this fails, so that the sum stays right.
        self.held += bytes;
        let before = self.buffer.held.fetch_add(bytes, Relaxed);
        if before + bytes > self.buffer.bytes_max { Err(Full) } else { Ok(()) }
    }
}

impl Drop for ResumeState {
    fn drop(&mut self) {
        self.buffer.held.fetch_sub(self.held, Relaxed);
    }
}

/// Encodes an id with seven bits in each byte, the lowest first. Most ids take two or three bytes.
fn bytes_of(id: u32) -> impl Iterator<Item = u8> {
    let mut left = Some(id);
    std::iter::from_fn(move || {
        let id = left?;
        left = (id >= u32::from(MORE)).then_some(id >> 7);
        let more = if left.is_some() { MORE } else { 0 };
        Some(id as u8 & !MORE | more)
    })
}

/// Set if the next byte belongs to the same id.
const MORE: u8 = 1 << 7;
/// Ten thousand streams with prompts of 8 KiB and responses of 2,000 tokens use a quarter of this.
pub(crate) const RESUME_BYTES_MAX: usize = 512 << 20;
/// About 200 tokens. Most short responses fit into one block, and long ones waste little of their last.
const BLOCK_BYTES: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_share_the_buffer_and_free_their_space() {
        let buffer = ResumeBuffer::new(2 * BLOCK_BYTES + 1000);
        let mut first = buffer.keep(900).unwrap();
        first.add(&[1; BLOCK_BYTES]).unwrap();
        assert!(buffer.keep(BLOCK_BYTES + 101).is_err(), "more than the space that is left");
        let mut second = buffer.keep(100).unwrap();
        second.add(&[2; BLOCK_BYTES - 1]).unwrap();
        assert_eq!(buffer.held.load(Relaxed), buffer.bytes_max);
        assert_eq!(second.add(&[2]), Ok(()), "fits into the block that is already reserved");
        assert_eq!(second.add(&[2]), Err(Full));
        assert_eq!(second.token_ids(), [2; BLOCK_BYTES]);
        drop((first, second));
        assert_eq!(buffer.held.load(Relaxed), 0);
    }

    #[test]
    fn added_ids_are_returned_in_order() {
        let seed = fastrand::u64(..);
        let mut rng = fastrand::Rng::with_seed(seed);
        let edges = [0, 127, 128, 16_383, 16_384, (1 << 21) - 1, 1 << 21, (1 << 28) - 1, 1 << 28, u32::MAX];
        let mut kept = ResumeBuffer::new(RESUME_BYTES_MAX).keep(0).unwrap();
        let mut added = Vec::new();
        for _ in 0..300 {
            let ids: Vec<u32> =
                (0..rng.usize(..20))
                    .map(|_| {
                        if rng.bool() {
                            edges[rng.usize(..edges.len())]
                        } else {
                            rng.u32(..) >> rng.u32(..32)
                        }
                    })
                    .collect();
            kept.add(&ids).unwrap();
            added.extend(ids);
            assert_eq!(
                kept.held,
                kept.bytes.next_multiple_of(BLOCK_BYTES),
                "seed {seed}: no block before it is needed"
            );
        }
        assert_eq!(kept.token_ids(), added, "seed {seed}");
    }

    #[test]
    fn a_response_that_is_too_long_to_resume_is_not_kept() {
        let mut kept = ResumeBuffer::new(RESUME_BYTES_MAX).keep(0).unwrap();
        let too_many = (1..).find(|tokens| !ResumeLine::is_bounded(*tokens)).unwrap();
        assert_eq!(kept.add(&vec![1; too_many]), Err(Full));
    }
}
