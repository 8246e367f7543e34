//! Which devices serve which names of a request.

use super::{GresCounts, GresDevice, MIG_TYPE_MARK, split_gres_name};

/// Whether a request matches a device. A requested type matches every type that contains its words in their order, with
/// or without breaks between them: a100_80gb matches nvidia_a100_sxm4_80gb and rtx3090 matches geforce_rtx_3090, but
/// a100 does not match a1000. A card's name alone does not match its MIG instances.
#[must_use]
pub fn gres_request_matches(request: &str, (kind, model): (&str, &str)) -> bool {
    let (wanted, words) = split_gres_name(request);
    let is_in = |text: &str| contains_words(text.as_bytes(), words.as_bytes());
    let names_only_card = || model.split_once(MIG_TYPE_MARK).is_some_and(|(card, _)| is_in(card));
    wanted == kind && (words.is_empty() || is_in(model) && !names_only_card())
}

fn contains_words<'a>(mut model: &'a [u8], mut words: &'a [u8]) -> bool {
    while !words.is_empty() {
        if let Some(rests) = strip_common_words(model, words) {
            (model, words) = rests;
        } else if let Some(end) = model.iter().position(|byte| *byte == b'_') {
            model = &model[end + 1..];
        } else {
            return false;
        }
    }
    true
}

/// Strips the same letters and digits from both, up to the first place where a word ends in both.
fn strip_common_words<'a>(mut a: &'a [u8], mut b: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    loop {
        match (a, b) {
            ([] | [b'_', ..], [] | [b'_', ..]) => {
                return Some((a.get(1..).unwrap_or_default(), b.get(1..).unwrap_or_default()));
            }
            ([b'_', rest @ ..], _) => a = rest,
            (_, [b'_', rest @ ..]) => b = rest,
            ([x, rest_a @ ..], [y, rest_b @ ..]) if x == y => (a, b) = (rest_a, rest_b),
            _ => return None,
        }
    }
}

/// Divides devices among the names of a request, where one device may match several. Earlier devices are preferred.
pub(super) struct Assignment<'a> {
    request: &'a GresCounts,
    /// For each device, a bit for each name that matches it, and the position of the name that has it.
    devices: Vec<(u64, Option<usize>)>,
}

impl<'a> Assignment<'a> {
    pub fn new<'b>(request: &'a GresCounts, devices: impl IntoIterator<Item = &'b GresDevice>) -> Self {
        let names = |device: &GresDevice| {
            let matching = (0..u64::BITS).zip(request.iter()).filter(|(_, (name, _))| device.matches(name));
            matching.fold(0, |bits, (at, _)| bits | 1 << at)
        };
        Self { request, devices: devices.into_iter().map(|device| (names(device), None)).collect() }
    }

    /// Serves the request up to `times` times, and returns how often it was served in full.
    pub fn fill(&mut self, times: u32) -> u32 {
        (0..times).take_while(|_| self.serve_once()).count() as u32
    }

    pub fn name_of(&self, device: usize) -> Option<usize> {
        self.devices[device].1
    }

    /// Names with a type are served first, so that they are the last to go short.
    fn serve_once(&mut self) -> bool {
        let (request, mut is_served) = (self.request, true);
        for has_type in [true, false] {
            let names = request.iter().take(u64::BITS as usize).enumerate();
            for (at, (_, count)) in names.filter(|(_, (name, _))| name.contains(':') == has_type) {
                is_served &= (0..count).all(|_| self.add_device(at, &mut 0));
            }
        }
        is_served
    }

    /// Gives a name one more device: a free one, or one of another name that can get a replacement.
    fn add_device(&mut self, name: usize, asked: &mut u64) -> bool {
        let bit = 1 << name;
        *asked |= bit;
        let free = self.devices.iter().position(|(names, owner)| names & bit != 0 && owner.is_none());
        let found = free.or_else(|| {
            (0..self.devices.len()).find(|place| match self.devices[*place] {
                (names, Some(owner)) => {
                    names & bit != 0 && *asked & 1 << owner == 0 && self.add_device(owner, asked)
                }
                _ => false,
            })
        });
        found.map(|place| self.devices[place].1 = Some(name)).is_some()
    }
}
