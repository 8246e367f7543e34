//! Counted resources of a node besides cores and memory, such as GPUs.

mod matching;
mod shards;

pub use matching::gres_request_matches;
pub use shards::{SHARD_KIND, divide_into_shards, gpu_indices, remove_unavailable};

use crate::codec::{ByteFormat, ByteReader, DecodeError};
use crate::layout;
use crate::syntax::OptionError;
use matching::Assignment;
use std::fmt;

pub const GPU_KIND: &str = "gpu";
/// Separates the card from the profile in the type of a MIG instance.
pub const MIG_TYPE_MARK: &str = "_mig";
/// The variable and value with which a script asks for its GPUs by number. sbatch sets it.
pub const GPU_NUMBERS_REQUEST: (&str, &str) = ("DC_GPU_IDS", "number");
/// The most devices of one kind on a node.
const DEVICE_COUNT_MAX: u32 = 1024;
const GRES_KINDS_MAX: usize = 16;
const GRES_KIND_BYTES_MAX: usize = 32;
const MODEL_BYTES_MAX: usize = 64;
/// The accepted syntax of `--gres`, for error messages.
pub const GRES_SYNTAX: &str =
    "up to 16 of NAME[:TYPE]:COUNT with commas between, such as gpu:a100:2,fpga:1, with counts up to 1024";

/// A count for each kind of resource, in the order of their names. A name is `KIND` or `KIND:TYPE`.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct GresCounts(Vec<(String, u32)>);

/// One unit of a resource on a node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct GresDevice {
    pub kind: String,
    /// 0-based index among the node's devices of this kind.
    pub index: u32,
    /// OS number of the NUMA node that the device is attached to.
    pub numa: Option<u32>,
    /// The device type, as [`model`] normalises it; empty if unknown.
    pub model: String,
}

/// Whether `name` is a valid resource kind. Kinds become part of environment variable names.
fn is_valid_gres_kind(name: &str) -> bool {
    name.len() <= GRES_KIND_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
}

/// Normalises a product name into a device type: lower-case words joined by `_`.
#[must_use]
pub fn normalize_device_type(product: &str) -> String {
    let words: Vec<_> =
        product.split(|c: char| !c.is_ascii_alphanumeric()).filter(|it| !it.is_empty()).collect();
    let text = words.join("_").to_ascii_lowercase();
    text[..text.len().min(MODEL_BYTES_MAX)].trim_end_matches('_').to_owned()
}

/// Splits `KIND[:TYPE]` into kind and type.
#[must_use]
pub fn split_gres_name(name: &str) -> (&str, &str) {
    name.split_once(':').unwrap_or((name, ""))
}

fn join_gres_name(kind: &str, model: &str) -> String {
    if model.is_empty() { kind.to_owned() } else { format!("{kind}:{model}") }
}

impl GresCounts {
    pub const NONE: Self = Self(Vec::new());

    /// Parses [`GRES_SYNTAX`], or `none`. A name without a count counts 1.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut counts = Self::NONE;
        for item in text.split(',').filter(|_| text != "none") {
            let counted = item.rsplit_once(':').filter(|(_, last)| !last.contains(char::is_alphabetic));
            let (name, count) = counted.unwrap_or((item, "1"));
            let (kind, product) = split_gres_name(name);
            let model = normalize_device_type(product);
            let is_type = kind == name || !model.is_empty() && !product.contains(':');
            let count = count.parse().ok().filter(|count| *count <= DEVICE_COUNT_MAX)?;
            if !is_valid_gres_kind(kind)
                || !is_type
                || counts.iter().any(|(name, _)| split_gres_name(name) == (kind, &model))
                || counts.0.len() == GRES_KINDS_MAX
            {
                return None;
            }
            counts.0.push((join_gres_name(kind, &model), count));
        }
        counts.0.sort();
        Some(counts)
    }

    /// Parses `--gpus` and `--gres`.
    pub fn from_options(gpus: Option<&str>, gres: Option<&str>) -> Result<Self, OptionError> {
        let gres = gres.unwrap_or("none");
        let Some(mut counts) = Self::parse(gres) else {
            return Err(OptionError::invalid("--gres", gres, format!("wanted {GRES_SYNTAX}")));
        };
        if let Some(gpus) = gpus {
            let has_count = |item: &str| item.rsplit(':').next().unwrap_or(item).parse::<u32>().is_ok();
            let items: Vec<_> = gpus.split(',').map(|item| format!("{GPU_KIND}:{item}")).collect();
            let Some(asked) = Self::parse(&items.join(",")).filter(|_| gpus.split(',').all(has_count)) else {
                let why = format!("wanted a number up to {DEVICE_COUNT_MAX}, or TYPE:NUMBER");
                return Err(OptionError::invalid("--gpus", gpus, why));
            };
            if counts.get(GPU_KIND).is_some() {
                return Err(OptionError::GpusTwice);
            }
            counts.0.extend(asked.0);
            counts = Self::parse(&counts.to_string()).ok_or(OptionError::GpusTwice)?;
        }
        counts.0.retain(|(_, count)| *count > 0);
        if counts.of_kind(SHARD_KIND).count() + usize::from(counts.get(GPU_KIND).is_some()) > 1 {
            return Err(OptionError::MixedShards(counts));
        }
        Ok(counts)
    }

    /// This request with each count changed.
    #[must_use]
    pub fn map_counts(&self, change: impl Fn(u32) -> u32) -> Self {
        Self(self.0.iter().map(|(name, count)| (name.clone(), change(*count))).collect())
    }

    /// The sum of two requests.
    #[must_use]
    pub fn plus(mut self, other: &Self) -> Self {
        for (name, count) in &other.0 {
            match self.0.binary_search_by(|known| known.0.cmp(name)) {
                Ok(at) => self.0[at].1 = self.0[at].1.saturating_add(*count),
                Err(at) => self.0.insert(at, (name.clone(), *count)),
            }
        }
        self
    }

    /// Counts devices by kind and type.
    #[must_use]
    pub fn from_devices<'a>(devices: impl IntoIterator<Item = &'a GresDevice>) -> Self {
        let mut kinds: Vec<String> = devices.into_iter().map(GresDevice::name).collect();
        kinds.sort();
        Self(kinds.chunk_by(|a, b| a == b).map(|same| (same[0].clone(), same.len() as u32)).collect())
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The total count of the resources that match `request`.
    #[must_use]
    pub fn get(&self, request: &str) -> Option<u32> {
        self.iter()
            .filter(|(name, _)| gres_request_matches(request, split_gres_name(name)))
            .map(|(_, count)| count)
            .reduce(u32::saturating_add)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, u32)> {
        self.0.iter().map(|(name, count)| (name.as_str(), *count))
    }

    /// The types of one kind with their counts. The type is empty where none is named.
    pub fn of_kind(&self, kind: &str) -> impl Iterator<Item = (&str, u32)> {
        self.iter().filter_map(move |(name, count)| {
            let (its_kind, model) = split_gres_name(name);
            (its_kind == kind).then_some((model, count))
        })
    }

    /// Whether a device can serve this request.
    #[must_use]
    pub fn accepts_device(&self, device: &GresDevice) -> bool {
        self.iter().any(|(name, _)| device.matches(name))
    }

    /// Whether two names may compete for one device.
    fn repeats_a_kind(&self) -> bool {
        let kinds = || self.iter().map(|(name, _)| split_gres_name(name).0);
        kinds().enumerate().any(|(at, kind)| kinds().take(at).any(|earlier| earlier == kind))
    }

    /// How many times this request fits into these devices.
    #[must_use]
    pub fn times_fitting_in(&self, devices: &[GresDevice]) -> u32 {
        let alone =
            self.iter().filter(|(_, count)| *count > 0).map(|(name, count)| match split_gres_name(name).0 {
                SHARD_KIND => shards::times_fitting_in(name, count, devices),
                _ => devices.iter().filter(|device| device.matches(name)).count() as u32 / count,
            });
        match alone.min() {
            Some(most) if most > 0 && self.repeats_a_kind() => Assignment::new(self, devices).fill(most),
            most => most.unwrap_or(u32::MAX),
        }
    }

    /// Takes the devices for this request out of `free`, preferring those for which `is_near` holds. What remains fits
    /// the request once less than before. A GPU takes its shards out of `free` too, and a shard its GPU.
    pub fn take_devices(
        &self,
        free: &mut Vec<GresDevice>,
        is_near: impl Fn(&GresDevice) -> bool,
    ) -> Vec<GresDevice> {
        let mut best_first: Vec<&GresDevice> = free.iter().filter(|it| self.accepts_device(it)).collect();
        best_first.sort_by_key(|device| (!is_near(device), device.index));
        let assignment = self.repeats_a_kind().then(|| {
            let mut assignment = Assignment::new(self, best_first.iter().copied());
            assignment.fill(self.times_fitting_in(free).max(1));
            assignment
        });
        let mut taken = Vec::new();
        for (at, (name, count)) in
            self.iter().enumerate().filter(|it| split_gres_name(it.1.0).0 != SHARD_KIND)
        {
            let is_for_name = |(place, device): &(usize, &&GresDevice)| {
                assignment.as_ref().map_or_else(|| device.matches(name), |it| it.name_of(*place) == Some(at))
            };
            let own = best_first.iter().enumerate().filter(is_for_name).take(count as usize);
            taken.extend(own.map(|(_, device)| (*device).clone()));
        }
        remove_unavailable(free, &taken);
        for (name, count) in self.iter().filter(|(name, _)| split_gres_name(name).0 == SHARD_KIND) {
            let shards = shards::choose(name, count, free, &is_near);
            remove_unavailable(free, &shards);
            taken.extend(shards);
        }
        taken.sort();
        taken
    }

    /// Assigns devices to the names of this list, each device to one name at most. Returns each device's name.
    #[must_use]
    pub fn names_for(&self, devices: &[GresDevice]) -> Vec<Option<&str>> {
        let mut assignment = Assignment::new(self, devices);
        assignment.fill(1);
        (0..devices.len()).map(|place| assignment.name_of(place).map(|at| &*self.0[at].0)).collect()
    }

    /// The NUMA nodes with devices for this request, those with the most first.
    #[must_use]
    pub fn preferred_numa_nodes(&self, free: &[GresDevice]) -> Vec<u32> {
        let wanted = free.iter().filter(|device| self.accepts_device(device));
        let mut nodes: Vec<u32> = wanted.filter_map(|device| device.numa).collect();
        nodes.sort_unstable();
        let mut runs: Vec<&[u32]> = nodes.chunk_by(|a, b| a == b).collect();
        runs.sort_by_key(|run| std::cmp::Reverse(run.len()));
        runs.into_iter().map(|run| run[0]).collect()
    }
}

impl fmt::Display for GresCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let items: Vec<String> = self.iter().map(|(name, count)| format!("{name}:{count}")).collect();
        if items.is_empty() { f.write_str("none") } else { f.write_str(&items.join(",")) }
    }
}

impl GresDevice {
    fn name(&self) -> String {
        join_gres_name(&self.kind, &self.model)
    }

    fn matches(&self, request: &str) -> bool {
        gres_request_matches(request, (&self.kind, &self.model))
    }
}

fn decode_gres_name<'a>(r: &mut ByteReader<'a>) -> Result<&'a str, DecodeError> {
    let name = std::str::from_utf8(r.bytes()?).ok().filter(|name| {
        let (kind, product) = split_gres_name(name);
        is_valid_gres_kind(kind) && join_gres_name(kind, &normalize_device_type(product)) == *name
    });
    name.ok_or(DecodeError::Invalid("name of a resource"))
}

layout!([F: ByteFormat] F: GresCounts, 4, |counts, w| F::put(&counts.0, w), |r| {
    let counts: Vec<_> =
        (0..r.count(9)?).map(|_| Ok((decode_gres_name(r)?.to_owned(), r.u32()?))).collect::<Result<_, _>>()?;
    // A node's GPUs, of several types, may be found in addition to the kinds that are configured.
    let is_valid = counts.len() <= 2 * GRES_KINDS_MAX && counts.is_sorted_by(|a, b| a.0 < b.0);
    is_valid.then_some(GresCounts(counts)).ok_or(DecodeError::Invalid("list of resources"))
});

layout!([F: ByteFormat] F: GresDevice, 13,
|device, w| {
    w.bytes(device.name().as_bytes());
    w.u32(device.index);
    w.u32(device.numa.unwrap_or(u32::MAX));
},
|r| {
    let (kind, model) = split_gres_name(decode_gres_name(r)?);
    let (index, numa) = (r.u32()?, Some(r.u32()?).filter(|node| *node != u32::MAX));
    Ok(GresDevice { kind: kind.to_owned(), model: model.to_owned(), index, numa })
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gres_requests_are_parsed_or_rejected() {
        let read = |gpus, gres| GresCounts::from_options(gpus, gres).map(|counts| counts.to_string());
        assert_eq!(read(Some("2"), Some("scratch:3,fpga")).unwrap(), "fpga:1,gpu:2,scratch:3");
        assert_eq!(read(Some("0"), None).unwrap(), "none");
        assert_eq!(read(Some("A100-80GB:2"), Some("fpga:u250")).unwrap(), "fpga:u250:1,gpu:a100_80gb:2");
        for gres in [
            "",
            "gpu:",
            "gpu::1",
            "gpu:a:b:1",
            "gpu:a:1,gpu:A:2",
            "gpu,shard",
            "shard,shard:a:1",
            "GPU",
            "gpu:1025",
            "a,a",
            "a=1",
            "a:-1",
        ] {
            assert!(read(None, Some(gres)).is_err(), "{gres}");
        }
        assert!(read(Some("1,a"), None).is_err() && read(Some("1"), Some("gpu")).is_err());
        assert_eq!(read(None, Some("gpu:t4:2,gpu,gpu:a100")).unwrap(), "gpu:1,gpu:a100:1,gpu:t4:2");
        assert_eq!(read(Some("t4:2,a100:1"), None).unwrap(), "gpu:a100:1,gpu:t4:2");
        assert!(read(Some("t4:1"), Some("gpu:a100:1")).is_err());
    }

    fn gpus(products: &[&str]) -> Vec<GresDevice> {
        let gpu = |(index, product): (u32, &&str)| GresDevice {
            kind: GPU_KIND.into(),
            index,
            numa: None,
            model: normalize_device_type(product),
        };
        (0..).zip(products).map(gpu).collect()
    }

    /// Takes the request as often as it fits, and returns the GPUs of each time.
    fn take_all(request: &str, free: &mut Vec<GresDevice>) -> Vec<Vec<u32>> {
        let request = GresCounts::parse(request).unwrap();
        let count: u32 = request.iter().map(|(_, count)| count).sum();
        let times = request.times_fitting_in(free);
        let take = |left| {
            let taken = request.take_devices(free, |_| false);
            assert_eq!((taken.len() as u32, request.times_fitting_in(free)), (count, left), "{request}");
            gpu_indices(&taken)
        };
        (0..times).rev().map(take).collect()
    }

    #[test]
    fn types_match_by_the_names_that_people_type() {
        for (asked, product, matches) in [
            ("rtx3090", "NVIDIA GeForce RTX 3090", true),
            ("rtx_3090", "rtx3090", true),
            ("2080ti", "GeForce RTX 2080 Ti", true),
            ("a100_80gb", "NVIDIA A100-SXM4-80GB", true),
            ("v100", "Tesla V100-SXM2-32GB", true),
            ("1g.5gb", "1g.5gb", true),
            ("a100_80gb", "NVIDIA A100-SXM4-40GB", false),
            ("a100", "NVIDIA RTX A1000", false),
            ("a10", "NVIDIA A100", false),
            ("100", "NVIDIA A100", false),
            ("a100", "", false),
            ("a100_1g.5gb", "NVIDIA A100-SXM4-40GB MIG 1g.5gb", true),
            ("a100_40gb", "NVIDIA A100-SXM4-40GB MIG 1g.5gb", false),
        ] {
            let request = GresCounts::parse(&format!("gpu:{asked}:1")).unwrap();
            assert_eq!(request.accepts_device(&gpus(&[product])[0]), matches, "{asked} {product}");
        }
    }

    #[test]
    fn no_device_serves_two_types_of_a_request() {
        let node = gpus(&["A100 80GB", "A100 40GB", "T4", "T4"]);
        let taken = |request| take_all(request, &mut node.clone());
        assert_eq!(taken("gpu:a100:1,gpu:t4:2"), [[0, 2, 3]]);
        assert_eq!(taken("gpu:a100:1,gpu:1"), [[0, 2], [1, 3]]);
        assert_eq!(taken("gpu:a100:1,gpu:a100_80gb:1"), [[0, 1]]);
        assert!(taken("gpu:a100:2,gpu:80gb:1").is_empty() && taken("gpu:t4:2,gpu:3").is_empty());
    }

    #[test]
    fn a_card_is_given_whole_or_in_shards() {
        let mut free = gpus(&["A100", "A100", "T4"]);
        let shards: Vec<_> = free.iter().flat_map(|gpu| (0..4).map(|number| gpu.shard(number))).collect();
        free.extend(shards);
        assert_eq!(take_all("shard:3", &mut free.clone()), [[0], [1], [2]]);
        assert!(take_all("shard:5", &mut free.clone()).is_empty());
        let mut take =
            |request| gpu_indices(&GresCounts::parse(request).unwrap().take_devices(&mut free, |_| false));
        assert_eq!([take("shard:t4:1"), take("shard:2"), take("gpu:1")], [[2], [2], [0]]);
        assert_eq!(take_all("gpu:1", &mut free.clone()), [[1]]);
        assert_eq!(take_all("shard:1", &mut free), [[2], [1], [1], [1], [1]]);
    }
}
