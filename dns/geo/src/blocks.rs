//! A value for each key, stored as the starts of runs of equal values.

use crate::family::Prefix;

/// A block ends where the next one starts. The first starts at 0, and neighbours have different values, so a block is
/// as large as it can be.
#[derive(Clone)]
pub(crate) struct Blocks<V> {
    starts: Vec<u64>,
    values: Vec<V>,
}

impl<V: Copy + PartialEq> Blocks<V> {
    pub fn all(value: V) -> Self {
        Self { starts: vec![0], values: vec![value] }
    }

    /// Sets all keys from `start` on. Calls must come in the order of their starts.
    pub fn set_from(&mut self, start: u64, value: V) {
        if self.starts.last() == Some(&start) {
            self.starts.pop();
            self.values.pop();
        }
        if self.values.last() != Some(&value) {
            self.starts.push(start);
            self.values.push(value);
        }
    }

    pub fn starts(&self) -> &[u64] {
        &self.starts
    }

    pub fn values(&self) -> &[V] {
        &self.values
    }

    pub fn map<W: Copy + PartialEq>(&self, change: impl Fn(V) -> W) -> Blocks<W> {
        let mut mapped = Blocks::all(change(self.values[0]));
        for (start, value) in self.starts.iter().zip(&self.values) {
            mapped.set_from(*start, change(*value));
        }
        mapped
    }

    /// These blocks with other values for some prefixes. The longest prefix wins, and of equal ones the later.
    pub fn overlaid(&self, prefixes: Vec<(Prefix, V)>) -> Self {
        let top = flatten(prefixes);
        let mut merged = Self::all(self.values[0]);
        for (index, (start, value)) in top.starts.iter().zip(&top.values).enumerate() {
            if let Some(value) = value {
                merged.set_from(*start, *value);
                continue;
            }
            let last = top.starts.get(index + 1).map_or(u64::MAX, |next| next - 1);
            let below =
                (self.block_of(*start)..self.starts.len()).take_while(|block| self.starts[*block] <= last);
            for block in below {
                merged.set_from(self.starts[block].max(*start), self.values[block]);
            }
        }
        merged
    }

    pub fn block_of(&self, key: u64) -> usize {
        self.starts.partition_point(|start| *start <= key) - 1
    }

    /// The value of the block that holds `key`, and the length of the shortest prefix of `key` within the block.
    #[inline]
    pub fn value_and_scope(&self, block: usize, key: u64) -> (V, u8) {
        // The prefix must exclude the last key before the block and the first key after it.
        let excluding = |other: u64| (other ^ key).leading_zeros() as u8 + 1;
        let before = self.starts[block].checked_sub(1).map_or(0, excluding);
        let after = self.starts.get(block + 1).copied().map_or(0, excluding);
        (self.values[block], before.max(after))
    }
}

/// For each key, the value of the prefix that wins there.
fn flatten<V: Copy + PartialEq>(mut prefixes: Vec<(Prefix, V)>) -> Blocks<Option<V>> {
    // Prefixes are nested or disjoint, and the sort is stable. So each beats all earlier ones that it overlaps.
    prefixes.sort_by_key(|(prefix, _)| (prefix.first, prefix.length));
    let mut flat = Blocks::all(None);
    let mut enclosing: Vec<(u64, V)> = Vec::new();
    let mut prefixes = prefixes.into_iter();
    loop {
        let next = prefixes.next();
        let position = next.map_or(u64::MAX, |(prefix, _)| prefix.first);
        while let Some((last, _)) = enclosing.pop_if(|(last, _)| *last < position) {
            flat.set_from(last + 1, enclosing.last().map(|(_, value)| *value));
        }
        let Some((prefix, value)) = next else { return flat };
        flat.set_from(prefix.first, Some(value));
        enclosing.push((prefix.last(), value));
    }
}
