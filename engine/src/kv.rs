//! Shares out the blocks of the KV cache, and keeps full ones for later prompts that begin alike.
//!
//! A full block is never written again, so several tables can hold it. Its [`Key`] is a hash of a salt and of all
//! tokens up to its end. Computing these tokens again would give the same bits, so a hit changes no response. The
//! backend stores the contents.

use std::collections::BTreeMap;

/// How many tokens' keys and values fit into one block.
pub const BLOCK_TOKENS: usize = 16;

/// Only sequences with the same salt share blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Salt(Key);

/// The tokens of a sequence, as far as the cache has to know them.
#[derive(Debug)]
pub struct Chain {
    salt: Salt,
    /// One for each full block.
    keys: Vec<Key>,
    rest: Vec<u32>,
}

#[derive(Debug)]
pub struct BlockPool {
    blocks: Vec<Block>,
    /// Blocks without contents. The last one is used first, so that memory that was never needed stays untouched.
    empty: Vec<u32>,
    /// Cached blocks that no table holds, by the time of their release.
    idle: BTreeMap<u64, u32>,
    idle_max: usize,
    cached: BTreeMap<Key, u32>,
    releases: u64,
}

/// The blocks of one sequence, in the order of its positions.
#[derive(Debug, Default)]
#[must_use = "a dropped table keeps its blocks from everybody; give it back to the pool"]
pub struct BlockTable {
    numbers: Vec<u32>,
    /// How many of the first blocks came from the cache, or were offered to it.
    offered: usize,
}

/// Fewer blocks are free than requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutOfBlocks;

type Key = [u8; 32];

#[derive(Debug, Clone, Default)]
struct Block {
    holders: u32,
    key: Option<Key>,
    released: u64,
}

impl Salt {
    /// `own` is the client's. It separates the users of a tenant, and cannot equal the salt of another.
    pub fn new(tenant: Option<&str>, own: Option<&str>) -> Self {
        let tenant = blake3::hash(tenant.unwrap_or_default().as_bytes());
        Self(blake3::keyed_hash(tenant.as_bytes(), own.unwrap_or_default().as_bytes()).into())
    }
}

impl Chain {
    pub fn new(salt: Salt, tokens: &[u32]) -> Self {
        let mut chain = Self { salt, keys: Vec::new(), rest: Vec::new() };
        tokens.iter().for_each(|token| chain.push(*token));
        chain
    }

    pub fn push(&mut self, token: u32) {
        self.rest.push(token);
        if self.rest.len() == BLOCK_TOKENS {
            let bytes: Vec<u8> = self.rest.drain(..).flat_map(u32::to_le_bytes).collect();
            self.keys.push(blake3::keyed_hash(self.keys.last().unwrap_or(&self.salt.0), &bytes).into());
        }
    }

    pub fn tokens(&self) -> usize {
        self.keys.len() * BLOCK_TOKENS + self.rest.len()
    }
}

impl BlockPool {
    /// Keeps at most `idle_max` blocks that no sequence uses.
    pub fn new(total: usize, idle_max: usize) -> Self {
        let count = u32::try_from(total).expect("a cache of 2³² blocks exceeds any memory");
        Self {
            blocks: vec![Block::default(); total],
            empty: (0..count).rev().collect(),
            idle: BTreeMap::new(),
            idle_max,
            cached: BTreeMap::new(),
            releases: 0,
        }
    }

    /// The blocks that no table holds, cached or not.
    pub fn free(&self) -> usize {
        self.empty.len() + self.idle.len()
    }

    pub fn total(&self) -> usize {
        self.blocks.len()
    }

    /// A table of the cached blocks with which the chain begins. It never has the last token, whose logits are needed.
    pub fn find(&mut self, chain: &Chain) -> BlockTable {
        let keys = &chain.keys[..chain.tokens().saturating_sub(1) / BLOCK_TOKENS];
        let numbers: Vec<u32> = keys.iter().map_while(|key| self.cached.get(key).copied()).collect();
        for number in &numbers {
            let block = &mut self.blocks[*number as usize];
            if block.holders == 0 {
                self.idle.remove(&block.released);
            }
            block.holders += 1;
        }
        BlockTable { offered: numbers.len(), numbers }
    }

    /// Makes the table hold at least `tokens`. Changes nothing if too few blocks are free.
    pub fn grow(&mut self, table: &mut BlockTable, tokens: usize) -> Result<(), OutOfBlocks> {
        let wanted = blocks_for(tokens).saturating_sub(table.numbers.len());
        let idle_left = self.free().checked_sub(wanted).ok_or(OutOfBlocks)?;
        self.evict_down_to(idle_left);
        for number in self.empty.drain(self.empty.len() - wanted..).rev() {
            self.blocks[number as usize].holders = 1;
            table.numbers.push(number);
        }
        Ok(())
    }

    /// Lets others find the full blocks among the first `computed` tokens.
    pub fn offer(&mut self, table: &mut BlockTable, chain: &Chain, computed: usize) {
        let full = table.offered..computed / BLOCK_TOKENS;
        table.offered = full.end;
        for (key, number) in chain.keys[full.clone()].iter().zip(&table.numbers[full]) {
            // Another sequence may have computed the same tokens meanwhile.
            if *self.cached.entry(*key).or_insert(*number) == *number {
                self.blocks[*number as usize].key = Some(*key);
            }
        }
    }

    pub fn give_back(&mut self, table: BlockTable) {
        // The last blocks are evicted first, because they are useless without those before them.
        for number in table.numbers.into_iter().rev() {
            let block = &mut self.blocks[number as usize];
            block.holders -= 1;
            match (block.holders, block.key) {
                (0, None) => self.empty.push(number),
                (0, Some(_)) => {
                    self.releases += 1;
                    block.released = self.releases;
                    self.idle.insert(self.releases, number);
                }
                _ => {}
            }
        }
        self.evict_down_to(self.idle_max);
    }

    fn evict_down_to(&mut self, idle: usize) {
        while self.idle.len() > idle
            && let Some((_, number)) = self.idle.pop_first()
        {
            if let Some(key) = self.blocks[number as usize].key.take() {
                self.cached.remove(&key);
            }
            self.empty.push(number);
        }
    }
}

impl BlockTable {
    pub fn numbers(&self) -> &[u32] {
        &self.numbers
    }
}

pub fn blocks_for(tokens: usize) -> usize {
    tokens.div_ceil(BLOCK_TOKENS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_end_of_the_oldest_prompt_is_evicted_first() {
        let mut pool = BlockPool::new(10, 5);
        let chains = [1, 2].map(|token| Chain::new(Salt::default(), &[token; 49]));
        for chain in &chains {
            let mut table = pool.find(chain);
            pool.grow(&mut table, 49).unwrap();
            pool.offer(&mut table, chain, 49);
            pool.give_back(table);
        }
        assert_eq!(chains.map(|chain| pool.find(&chain).numbers().len()), [2, 3]);
    }

    proptest! {
        #[test]
        fn a_block_that_is_found_has_the_same_salt_and_tokens_and_none_is_lost(
            steps in prop::collection::vec((0..4usize, 0..2usize, 1..80usize, 0..80usize), 0..60),
            idle_max in 0..12usize,
        ) {
            let mut pool = BlockPool::new(10, idle_max);
            let mut tables: [BlockTable; 4] = Default::default();
            let mut contents = BTreeMap::new();
            for (who, tenant, length, differs_at) in steps {
                pool.give_back(std::mem::take(&mut tables[who]));
                let tokens: Vec<u32> = (0..length).map(|at| u32::from(at == differs_at)).collect();
                let chain = Chain::new(Salt::new(Some(["a", "b"][tenant]), None), &tokens);
                let content = |at: usize| (tenant, tokens[..length.min((at + 1) * BLOCK_TOKENS)].to_vec());
                let mut table = pool.find(&chain);
                let (found, free) = (table.numbers().len(), pool.free());
                prop_assert!(found * BLOCK_TOKENS < length);
                for (at, number) in table.numbers().iter().enumerate() {
                    prop_assert_eq!(&contents[number], &content(at));
                }
                if pool.grow(&mut table, length).is_ok() {
                    for (at, number) in table.numbers().iter().enumerate().skip(found) {
                        prop_assert!(tables.iter().all(|other| !other.numbers().contains(number)));
                        contents.insert(*number, content(at));
                    }
                    pool.offer(&mut table, &chain, length);
                } else {
                    prop_assert!(blocks_for(length) > found + free && pool.free() == free);
                }
                tables[who] = table;
                let held: BTreeSet<_> = tables.iter().flat_map(BlockTable::numbers).collect();
                prop_assert_eq!(held.len() + pool.free(), pool.total());
                prop_assert!(pool.idle.len() <= idle_max);
            }
        }
    }
}
