//! A long list of sums: in 4 bytes each where the largest fits, else in 8.

/// A list of sums with a fixed capacity, stored as `u32` if the largest fits.
#[derive(Debug)]
pub(super) enum CompactSumList {
    Narrow(Vec<u32>),
    Wide(Vec<u64>),
}

impl CompactSumList {
    /// Creates an empty list for `len` numbers, none above `max_value`.
    pub(super) fn new(max_value: u64, len: usize) -> Self {
        match u32::try_from(max_value) {
            Ok(_) => Self::Narrow(Vec::with_capacity(len)),
            Err(_) => Self::Wide(Vec::with_capacity(len)),
        }
    }

    pub(super) fn push(&mut self, number: u64) {
        match self {
            // `new` chose this width, so the number fits.
            Self::Narrow(list) => list.push(number as u32),
            Self::Wide(list) => list.push(number),
        }
    }

    pub(super) fn get(&self, i: usize) -> u64 {
        match self {
            Self::Narrow(list) => u64::from(list[i]),
            Self::Wide(list) => list[i],
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Narrow(list) => list.len(),
            Self::Wide(list) => list.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compact_list_round_trips_around_32_bit_limit() {
        for max_value in [u64::from(u32::MAX), u64::from(u32::MAX) + 1, u64::MAX] {
            let mut numbers = CompactSumList::new(max_value, 2);
            numbers.push(1);
            numbers.push(max_value);
            assert_eq!((numbers.get(0), numbers.get(1), numbers.len()), (1, max_value, 2));
        }
    }
}
