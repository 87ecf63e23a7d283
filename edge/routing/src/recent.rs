//! A map of fixed size for hashed keys. A new entry overwrites whatever is in its place, so old ones vanish without a
//! clock or a sweep.

#[derive(Debug, Default)]
pub(crate) struct Recent<T, const ENTRIES: usize> {
    entries: Vec<(u64, T)>,
}

impl<T: Copy + Default, const ENTRIES: usize> Recent<T, ENTRIES> {
    pub(crate) fn get(&self, key: u64) -> Option<T> {
        self.entries.get(key as usize % ENTRIES).filter(|(known, _)| *known == key).map(|(_, value)| *value)
    }

    /// The value of a key, which starts as the default.
    pub(crate) fn entry(&mut self, key: u64) -> &mut T {
        if self.entries.is_empty() {
            self.entries = vec![(0, T::default()); ENTRIES];
        }
        let entry = &mut self.entries[key as usize % ENTRIES];
        if entry.0 != key {
            *entry = (key, T::default());
        }
        &mut entry.1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_keys_replace_old_ones() {
        let mut recent = Recent::<u64, 16>::default();
        assert_eq!(recent.get(1), None);
        (1..=100).for_each(|key| *recent.entry(key) += key);
        assert_eq!((recent.get(1), recent.get(100), recent.entries.len()), (None, Some(100), 16));
    }
}
