//! Converts hwloc's view of a machine to plain values. The only file that uses hwloc.
//!
//! Uses unsafe for what the crate does not offer: the version of hwloc's interface, the host name, and the NUMA
//! nodes, which are outside the normal levels of the object tree. The last two are read through hwloc's C
//! structure, which the crate's objects wrap.
#![allow(unsafe_code)]

use super::TopologyError;
use dc_model::CpuSet;
use dc_model::node::cpuset::CPUS_MAX;
use hwloc2::{Bitmap, ObjectType, TopologyObject};
use std::ffi::{CStr, c_char, c_int, c_uint, c_void};

/// hwloc's object type number of a NUMA node: `HWLOC_OBJ_NUMANODE` in all 2.x versions.
const NUMA_NODE: c_int = 13;
/// The major version of hwloc whose structures and object type numbers this file and the `hwloc2` crate know.
const API_MAJOR_VERSION: c_uint = 2;

unsafe extern "C" {
    /// The version of the loaded library's interface: the major one in the upper 16 bits.
    safe fn hwloc_get_api_version() -> c_uint;
}

fn check_hwloc_api_version(version: c_uint) -> Result<(), TopologyError> {
    if version >> 16 == API_MAJOR_VERSION { Ok(()) } else { Err(TopologyError::Api(version >> 16)) }
}

/// A machine's processing units and NUMA nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct HwlocMachine {
    /// Whether hwloc has read this machine rather than a description.
    pub is_native: bool,
    /// The host's name, if a description has it.
    pub host: Option<String>,
    /// The cache level that [`HwlocThread::cache`] refers to.
    pub cache: Option<&'static str>,
    pub units: Vec<HwlocThread>,
    /// The machine's NUMA nodes, sorted by OS index.
    pub nodes: Vec<HwlocNumaNode>,
    /// All CPUs, including offline and hidden ones.
    pub all_cpus: CpuSet,
}

/// A hardware thread, with the logical indices of the objects that contain it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct HwlocThread {
    pub os_index: u32,
    pub logical: u32,
    pub core: Option<u32>,
    pub cache: Option<u32>,
    pub package: Option<u32>,
    /// Local NUMA nodes, by OS index.
    pub nodes: CpuSet,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct HwlocNumaNode {
    pub os_index: u32,
    pub memory_bytes: u64,
    /// hwloc's subtype, such as `HBM`.
    pub kind: Option<String>,
    /// The node's CPUs; empty if the memory is not attached to any.
    pub cpus: CpuSet,
}

/// Loads the machine's topology with hwloc, which reads its own environment variables.
pub(super) fn load(is_described: bool) -> Result<HwlocMachine, TopologyError> {
    check_hwloc_api_version(hwloc_get_api_version())?;
    let machine = hwloc2::Topology::new().ok_or(TopologyError::Load)?;
    let depth = |kind: ObjectType| machine.depth_for_type(&kind).ok();
    let unit_depth = depth(ObjectType::PU).ok_or(TopologyError::Load)?;
    let caches = [(ObjectType::L3Cache, "L3"), (ObjectType::L2Cache, "L2"), (ObjectType::L1Cache, "L1")];
    let cache = caches.into_iter().find_map(|(kind, name)| Some((depth(kind)?, name)));
    let (core_depth, package_depth) = (depth(ObjectType::Core), depth(ObjectType::Package));
    let units = machine.objects_at_depth(unit_depth).into_iter().map(|unit| {
        let at = |depth: Option<u32>| ancestor_at_depth(unit, depth?).map(TopologyObject::logical_index);
        Ok(HwlocThread {
            os_index: checked_cpu_number(unit.os_index())?,
            logical: unit.logical_index(),
            core: at(core_depth),
            cache: at(cache.map(|(depth, _)| depth)),
            package: at(package_depth),
            nodes: unit.nodeset().map(|nodes| bitmap_to_set(&nodes)).unwrap_or_default(),
        })
    });
    let units = units.collect::<Result<Vec<HwlocThread>, TopologyError>>()?;
    let root = machine.object_at_root();
    let all_cpus = root.complete_cpuset().map(|cpus| bitmap_to_set(&cpus)).unwrap_or_default();
    Ok(HwlocMachine {
        // hwloc reports binding support only for the local machine.
        is_native: machine.support().cpu().set_current_process(),
        // Only needed for a description: the local host name is known.
        host: is_described.then(|| hwloc_info_value(root, c"HostName")).flatten(),
        cache: cache.map(|(_, name)| name),
        units,
        nodes: numa_nodes_below(root),
        all_cpus,
    })
}

fn ancestor_at_depth(object: &TopologyObject, depth: u32) -> Option<&TopologyObject> {
    std::iter::successors(Some(object), |object| object.parent()).find(|object| object.depth() == depth)
}

fn checked_cpu_number(cpu: u32) -> Result<u32, TopologyError> {
    if cpu < CPUS_MAX { Ok(cpu) } else { Err(TopologyError::CpuNumber(cpu)) }
}

/// Converts an hwloc bitmap to a set of its numbers below `CPUS_MAX`; an infinite bitmap contains all of them.
fn bitmap_to_set(bitmap: &Bitmap) -> CpuSet {
    let last = u32::try_from(bitmap.last()).unwrap_or(CPUS_MAX).min(CPUS_MAX - 1);
    match u32::try_from(bitmap.first()) {
        Ok(first) => (first..=last).filter(|number| bitmap.is_set(*number)).collect(),
        Err(_) => CpuSet::new(),
    }
}

fn numa_nodes_below(root: &TopologyObject) -> Vec<HwlocNumaNode> {
    let mut nodes = Vec::new();
    let mut open = vec![root];
    while let Some(object) = open.pop() {
        if object.arity() > 0 {
            open.extend(object.children());
        }
        // Memory objects are in a separate list of children; a memory-side cache has its memory as a child.
        let mut memory = as_raw_object(object).memory_first_child();
        while let Some(object) = memory {
            let raw = as_raw_object(object);
            if raw.object_type == NUMA_NODE {
                nodes.push(raw.to_numa_node(object));
            } else {
                open.push(object);
            }
            memory = object.next_sibling();
        }
    }
    nodes.sort_by_key(|node: &HwlocNumaNode| node.os_index);
    nodes
}

/// hwloc's C structure `struct hwloc_obj`, as in all 2.x versions.
#[repr(C)]
struct RawHwlocObject {
    object_type: c_int,
    subtype: *const c_char,
    os_index: c_uint,
    name: *const c_char,
    total_memory: u64,
    attr: *const RawNumaNodeAttributes,
    depth: c_int,
    logical_index: c_uint,
    next_cousin: *const c_void,
    prev_cousin: *const c_void,
    parent: *const c_void,
    sibling_rank: c_uint,
    next_sibling: *const c_void,
    prev_sibling: *const c_void,
    arity: c_uint,
    children: *const c_void,
    first_child: *const c_void,
    last_child: *const c_void,
    memory_arity: c_uint,
    memory_first_child: *const TopologyObject,
    io_arity: c_uint,
    io_first_child: *const c_void,
    misc_arity: c_uint,
    misc_first_child: *const c_void,
    cpuset: *const c_void,
    complete_cpuset: *const c_void,
    nodeset: *const c_void,
    complete_nodeset: *const c_void,
    infos: *const RawHwlocInfo,
    infos_count: c_uint,
    userdata: *const c_void,
    gp_index: u64,
}

// The crate's structure and this one describe the same C structure.
const _: () = assert!(size_of::<RawHwlocObject>() == size_of::<TopologyObject>());

/// The beginning of `struct hwloc_numanode_attr_s`.
#[repr(C)]
struct RawNumaNodeAttributes {
    local_memory: u64,
}

#[repr(C)]
struct RawHwlocInfo {
    name: *const c_char,
    value: *const c_char,
}

fn as_raw_object(object: &TopologyObject) -> &RawHwlocObject {
    // SAFETY: the crate's object is hwloc's own structure, and `RawHwlocObject` has the same layout (the size is
    // checked above). It lives as long as the topology that the reference borrows from, and nothing modifies it.
    unsafe { &*std::ptr::from_ref(object).cast::<RawHwlocObject>() }
}

impl RawHwlocObject {
    fn memory_first_child(&self) -> Option<&TopologyObject> {
        // SAFETY: null, or an object of the same topology, that lives as long.
        unsafe { self.memory_first_child.as_ref() }
    }

    /// Reads the number, memory, kind and CPUs of a NUMA node. Only for objects of type `NUMA_NODE`.
    fn to_numa_node(&self, object: &TopologyObject) -> HwlocNumaNode {
        // SAFETY: null, or the attributes that hwloc gives to objects of this type.
        let attributes = unsafe { self.attr.as_ref() };
        HwlocNumaNode {
            os_index: self.os_index,
            memory_bytes: attributes.map_or(0, |attributes| attributes.local_memory),
            kind: copy_hwloc_string(self.subtype),
            cpus: object.cpuset().map(|cpus| bitmap_to_set(&cpus)).unwrap_or_default(),
        }
    }
}

/// The value of an hwloc info attribute.
fn hwloc_info_value(object: &TopologyObject, name: &CStr) -> Option<String> {
    let raw = as_raw_object(object);
    if raw.infos.is_null() {
        return None;
    }
    // SAFETY: an array of this length that lives as long as the object.
    let infos = unsafe { std::slice::from_raw_parts(raw.infos, raw.infos_count as usize) };
    // SAFETY: hwloc's names are C strings.
    let found =
        infos.iter().find(|info| !info.name.is_null() && unsafe { CStr::from_ptr(info.name) } == name);
    copy_hwloc_string(found?.value)
}

/// Copies a string of hwloc's; `None` if it is null or empty.
fn copy_hwloc_string(text: *const c_char) -> Option<String> {
    if text.is_null() {
        return None;
    }
    // SAFETY: a C string that lives as long as its object; it is copied.
    let text = unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned();
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_hwloc_major_version_is_rejected() {
        assert!(check_hwloc_api_version(hwloc_get_api_version()).is_ok());
        assert!(check_hwloc_api_version(0x0002_0b00).is_ok());
        for (version, major) in [(0x0003_0000, 3), (0x0001_0b06, 1)] {
            let error = check_hwloc_api_version(version).unwrap_err();
            assert!(error.to_string().contains(&format!("version {major}")), "{error}");
        }
    }
}
