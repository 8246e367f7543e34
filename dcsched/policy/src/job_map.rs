//! An ordered map from job numbers, for the tables in which each decision looks up its job many times.
//!
//! Numbers are consecutive, so they are grouped into pages. The tree of pages has far fewer levels than one of jobs.

use dc_model::JobId;
use std::collections::BTreeMap;

const PAGE_SLOTS: usize = 128;

type Page<V> = [Option<Box<V>>; PAGE_SLOTS];

#[derive(Clone, Debug)]
pub struct JobMap<V> {
    /// A page is removed with its last job, so memory follows the jobs that exist.
    pages: BTreeMap<u64, Box<Page<V>>>,
    len: usize,
}

impl<V> Default for JobMap<V> {
    fn default() -> Self {
        Self { pages: BTreeMap::new(), len: 0 }
    }
}

fn page_and_slot(id: JobId) -> (u64, usize) {
    (id.0 / PAGE_SLOTS as u64, (id.0 % PAGE_SLOTS as u64) as usize)
}

impl<V> JobMap<V> {
    pub fn count(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn contains_key(&self, id: &JobId) -> bool {
        self.get(id).is_some()
    }

    #[inline]
    pub fn get(&self, id: &JobId) -> Option<&V> {
        let (page, slot) = page_and_slot(*id);
        self.pages.get(&page)?[slot].as_deref()
    }

    #[inline]
    pub fn get_mut(&mut self, id: &JobId) -> Option<&mut V> {
        let (page, slot) = page_and_slot(*id);
        self.pages.get_mut(&page)?[slot].as_deref_mut()
    }

    pub fn insert(&mut self, id: JobId, value: Box<V>) {
        let (page, slot) = page_and_slot(id);
        let slots = self.pages.entry(page).or_insert_with(|| Box::new([const { None }; PAGE_SLOTS]));
        if slots[slot].replace(value).is_none() {
            self.len += 1;
        }
    }

    /// Inserts a value, or overwrites the job's present one without an allocation.
    pub fn set(&mut self, id: JobId, value: V) {
        match self.get_mut(&id) {
            Some(present) => *present = value,
            None => self.insert(id, Box::new(value)),
        }
    }

    pub fn remove(&mut self, id: &JobId) -> Option<Box<V>> {
        let (page, slot) = page_and_slot(*id);
        let slots = self.pages.get_mut(&page)?;
        let value = slots[slot].take()?;
        if slots.iter().all(Option::is_none) {
            self.pages.remove(&page);
        }
        self.len -= 1;
        Some(value)
    }

    /// The jobs from a number on, in the order of their numbers.
    pub fn iter_from(&self, first: JobId) -> impl Iterator<Item = (JobId, &V)> {
        let (first_page, _) = page_and_slot(first);
        let all = self.pages.range(first_page..).flat_map(|(page, slots)| {
            let numbered = slots.iter().enumerate();
            numbered.filter_map(move |(slot, value)| {
                Some((JobId(page * PAGE_SLOTS as u64 + slot as u64), value.as_deref()?))
            })
        });
        all.skip_while(move |(id, _)| *id < first)
    }

    pub fn iter(&self) -> impl Iterator<Item = (JobId, &V)> {
        self.iter_from(JobId(0))
    }

    pub fn ids(&self) -> impl Iterator<Item = JobId> {
        self.iter().map(|(id, _)| id)
    }

    /// The value of the job with the highest number.
    pub fn last(&self) -> Option<&V> {
        let (_, slots) = self.pages.last_key_value()?;
        slots.iter().rev().find_map(Option::as_deref)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.pages.values_mut().flat_map(|slots| slots.iter_mut().filter_map(Option::as_deref_mut))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    fn job_number() -> impl Strategy<Value = JobId> {
        prop_oneof![0..3_u64, 126..130_u64, 0..1000_u64, u64::MAX - 1..].prop_map(JobId)
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_job_map_behaves_like_a_tree(changes in vec((job_number(), any::<Option<u8>>()), 0..60)) {
            let mut map = JobMap::default();
            let mut tree = BTreeMap::new();
            for (id, value) in changes {
                match value {
                    Some(value) => {
                        map.set(id, value);
                        tree.insert(id, value);
                    }
                    None => assert_eq!(map.remove(&id).as_deref(), tree.remove(&id).as_ref()),
                }
                assert_eq!((map.count(), map.get(&id), map.last()), (tree.len(), tree.get(&id), tree.values().last()));
                assert!(map.ids().eq(tree.keys().copied()));
                assert!(map.iter_from(id).eq(tree.range(id..).map(|(id, value)| (*id, value))));
            }
        }
    }
}
