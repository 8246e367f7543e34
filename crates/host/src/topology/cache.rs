//! Caches hwloc's result in the user's cache directory, because hwloc reads some 30 files for each CPU every
//! time. An entry is valid for the same boot, online CPUs, allowed CPUs and memory size. If the file is
//! missing, damaged or from another version, hwloc is simply run again.

use super::{DiscoveredTopology, MemoryOnlyNode, TopologyError, TopologySource, discover_topology};
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::{CpuCore, CpuSet, NumaDomain, Topology};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The version of the topology cache file's format; files of other versions are ignored.
const FORMAT_VERSION: u32 = 1;

/// The CPU cache levels that hwloc is asked for.
const CPU_CACHE_LEVELS: [&str; 3] = ["L1", "L2", "L3"];

/// The file that caches this host's hwloc topology, and the key that its content must match.
#[derive(Clone, Debug)]
pub struct TopologyCache {
    path: PathBuf,
    key: Vec<u8>,
}

impl TopologyCache {
    /// Locates the topology cache in `dir`; `None` for a machine that is only described to hwloc, or if the cache key
    /// cannot be read.
    #[must_use]
    pub fn new(source: &TopologySource, dir: &Path) -> Option<Self> {
        let host = source.host_name(None);
        let key = source.is_default_local().then(|| topology_cache_key(&host))??;
        Some(Self { path: dir.join(format!("cores.{host}")), key })
    }

    /// Loads the cached topology, if it is still valid.
    #[must_use]
    pub fn load(&self) -> Option<DiscoveredTopology> {
        decode(&fs::read(&self.path).ok()?, &self.key).ok()
    }

    /// Runs hwloc and caches the result.
    ///
    /// # Errors
    /// As for [`discover_topology`].
    pub fn discover_and_store(&self, source: &TopologySource) -> Result<DiscoveredTopology, TopologyError> {
        let found = discover_topology(source)?;
        // If writing fails, the next process runs hwloc again.
        let _ = write_atomically(&self.path, &encode(&found, &self.key));
        Ok(found)
    }
}

/// Builds the topology cache's key from everything that hwloc's result depends on; `None` if some of it cannot be read.
fn topology_cache_key(host: &str) -> Option<Vec<u8>> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let allowed = status.lines().filter(|line| line.contains("s_allowed_list:"));
    let memory = nix::sys::sysinfo::sysinfo().ok()?.ram_total();
    let mut text = format!("{} {host} {memory}\n", env!("CARGO_PKG_VERSION"));
    text += &fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    text += &fs::read_to_string("/sys/devices/system/cpu/online").ok()?;
    allowed.for_each(|line| text += line);
    Some(text.into_bytes())
}

fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    // Written under another name and renamed, as other processes may read and write at the same time.
    let new = path.with_file_name(format!(".cores.{}", std::process::id()));
    fs::write(&new, bytes).and_then(|()| fs::rename(&new, path)).inspect_err(|_| drop(fs::remove_file(&new)))
}

fn encode(found: &DiscoveredTopology, key: &[u8]) -> Vec<u8> {
    let w = &mut ByteWriter::new();
    w.u32(FORMAT_VERSION);
    w.bytes(key);
    let Topology { host, cores, numa } = &found.topology;
    w.bytes(host.as_bytes());
    w.u32(cores.len() as u32);
    for core in cores {
        [core.logical, core.l3, core.numa, core.package].into_iter().for_each(|number| w.u32(number));
        core.cpus.encode(w);
    }
    w.u32(numa.len() as u32);
    for domain in numa {
        w.u32(domain.os_index);
        w.u64(domain.memory_bytes);
    }
    w.u32(
        found
            .cache_level
            .and_then(|name| CPU_CACHE_LEVELS.iter().position(|known| *known == name))
            .map_or(0, |at| at as u32 + 1),
    );
    w.u32(found.memory_only.len() as u32);
    for node in &found.memory_only {
        w.u32(node.os_index);
        w.u64(node.memory_bytes);
        w.u8(u8::from(node.kind.is_some()));
        w.bytes(node.kind.as_deref().unwrap_or_default().as_bytes());
        w.u32(node.local_domains.len() as u32);
        node.local_domains.iter().for_each(|near| w.u32(*near));
    }
    found.unused_cpus.encode(w);
    std::mem::take(&mut w.bytes)
}

fn decode(bytes: &[u8], key: &[u8]) -> Result<DiscoveredTopology, DecodeError> {
    let r = &mut ByteReader::new(bytes);
    if r.u32()? != FORMAT_VERSION || r.bytes()? != key {
        return Err(DecodeError::Unknown("machine"));
    }
    let host = decode_string(r)?;
    let mut cores = Vec::new();
    for _ in 0..r.count(20)? {
        let (logical, l3, numa, package) = (r.u32()?, r.u32()?, r.u32()?, r.u32()?);
        cores.push(CpuCore { logical, l3, numa, package, cpus: CpuSet::decode(r)? });
    }
    let numa: Vec<NumaDomain> = (0..r.count(12)?)
        .map(|_| Ok(NumaDomain { os_index: r.u32()?, memory_bytes: r.u64()? }))
        .collect::<Result<_, DecodeError>>()?;
    let cache_level = match r.u32()? {
        0 => None,
        at => Some(*CPU_CACHE_LEVELS.get(at as usize - 1).ok_or(DecodeError::Unknown("cache"))?),
    };
    let mut memory_only = Vec::new();
    for _ in 0..r.count(21)? {
        let (os_index, memory_bytes, has_kind, kind) = (r.u32()?, r.u64()?, r.bool()?, decode_string(r)?);
        let local_domains = (0..r.count(4)?).map(|_| r.u32()).collect::<Result<_, _>>()?;
        memory_only.push(MemoryOnlyNode {
            os_index,
            memory_bytes,
            kind: has_kind.then_some(kind),
            local_domains,
        });
    }
    let unused_cpus = CpuSet::decode(r)?;
    r.expect_end()?;
    let is_whole = |core: &CpuCore| !core.cpus.is_empty() && (core.numa as usize) < numa.len();
    if cores.is_empty() || !cores.iter().all(is_whole) {
        return Err(DecodeError::Invalid("core"));
    }
    Ok(DiscoveredTopology {
        topology: Topology { host, cores, numa },
        described_by: None,
        cache_level,
        memory_only,
        unused_cpus,
    })
}

fn decode_string(r: &mut ByteReader<'_>) -> Result<String, DecodeError> {
    Ok(String::from_utf8_lossy(r.bytes()?).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found() -> DiscoveredTopology {
        DiscoveredTopology {
            topology: Topology::uniform(4, 2, 2),
            described_by: None,
            cache_level: Some("L3"),
            memory_only: vec![MemoryOnlyNode {
                os_index: 7,
                memory_bytes: 9,
                kind: Some("HBM".into()),
                local_domains: vec![1],
            }],
            unused_cpus: CpuSet::from_iter([70]),
        }
    }

    #[test]
    fn topology_cache_decodes_only_with_same_key() {
        let bytes = encode(&found(), b"key");
        assert_eq!(decode(&bytes, b"key"), Ok(found()));
        assert!(decode(&bytes, b"other").is_err());
        for end in 0..bytes.len() {
            assert!(decode(&bytes[..end], b"key").is_err(), "{end}");
        }
    }

    #[test]
    fn damaged_topology_cache_is_rebuilt() {
        let dir = tempfile::tempdir().unwrap();
        let source = TopologySource::from_environment();
        let cache = TopologyCache::new(&source, dir.path()).unwrap();
        assert_eq!(cache.load(), None);
        let first = cache.discover_and_store(&source).unwrap();
        assert_eq!(cache.load(), Some(first.clone()));
        fs::write(&cache.path, "nothing").unwrap();
        assert_eq!(cache.load(), None);
        assert_eq!(cache.discover_and_store(&source).unwrap(), first);
        assert_eq!(cache.load(), Some(first));
        let other = TopologyCache { key: b"another boot".to_vec(), ..cache };
        assert_eq!(other.load(), None);
    }
}
