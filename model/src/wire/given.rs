//! What a rank is given besides its CPUs, and how its host holds it to that.

use super::values::{get_option, put_option};
use crate::codec::{DecodeError, Reader, Writer};
use crate::{CpuSet, Device};

/// The resources of one launch.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Given {
    /// The CPUs that a rank without a binding may use; empty: all.
    pub within: CpuSet,
    /// 0: no memory was asked for.
    pub mem_bytes: u64,
    /// How long it may run, in seconds.
    pub time_s: Option<u32>,
    pub devices: Vec<Device>,
}

/// The resource limits enforced through control groups.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Enforced {
    pub cores: bool,
    /// The `--mem` of every job.
    pub memory: bool,
    /// The `--mem` of batch scripts, for them and their steps.
    pub scripts: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Gpu {
    /// Its name in the variable that selects GPUs: a UUID, else a number.
    pub id: String,
    /// The major and minor number of its device file.
    pub file: Option<(u32, u32)>,
}

/// A starter's host, as dcd or dcrun has found it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Host {
    pub enforced: Enforced,
    /// For a step of a script, the memory of all its ranks on this host together; 0: no limit.
    pub step_bytes: u64,
    /// By [`Device::index`].
    pub gpus: Vec<Gpu>,
    pub are_gpus_amd: bool,
    /// Whether a rank that was given no GPU sees none.
    pub hides_gpus: bool,
    /// The job is a batch script or an array.
    pub is_script: bool,
}

impl Enforced {
    pub const ALL: Self = Self { cores: true, memory: true, scripts: true };
    pub const BATCH: Self = Self { memory: false, ..Self::ALL };
    /// The values of the setting.
    pub const WORDS: [(&str, Self); 5] = [
        ("all", Self::ALL),
        ("batch", Self::BATCH),
        ("cores", Self { scripts: false, ..Self::BATCH }),
        ("memory", Self { cores: false, ..Self::ALL }),
        ("none", Self { cores: false, memory: false, scripts: false }),
    ];

    #[must_use]
    pub fn word(self) -> &'static str {
        // The one combination without a setting: "batch" on a host that cannot enforce cores.
        Self::WORDS.iter().find(|(_, it)| *it == self).map_or("batch-memory", |(word, _)| word)
    }

    pub(crate) fn encode(self, w: &mut Writer) {
        w.raw(&[self.cores, self.memory, self.scripts].map(u8::from));
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { cores: r.bool()?, memory: r.bool()?, scripts: r.bool()? })
    }
}

impl Given {
    pub(super) fn encode(&self, w: &mut Writer) {
        self.within.encode(w);
        w.u64(self.mem_bytes);
        put_option(w, self.time_s, |w, seconds| w.u32(seconds));
        Device::encode_all(w, &self.devices);
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            within: CpuSet::decode(r)?,
            mem_bytes: r.u64()?,
            time_s: get_option(r, Reader::u32)?,
            devices: Device::decode_all(r)?,
        })
    }
}

impl Host {
    pub(super) fn encode(&self, w: &mut Writer) {
        self.enforced.encode(w);
        w.u64(self.step_bytes);
        w.u32(self.gpus.len() as u32);
        for gpu in &self.gpus {
            w.bytes(gpu.id.as_bytes());
            put_option(w, gpu.file, |w, (major, minor)| [major, minor].into_iter().for_each(|n| w.u32(n)));
        }
        w.raw(&[self.are_gpus_amd, self.hides_gpus].map(u8::from));
        if self.is_script {
            w.u8(1);
        }
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (enforced, step_bytes, mut gpus) = (Enforced::decode(r)?, r.u64()?, Vec::new());
        for _ in 0..r.count(5)? {
            let id = std::str::from_utf8(r.bytes()?).map_err(|_| DecodeError::Impossible("name of a GPU"))?;
            gpus.push(Gpu { id: id.to_owned(), file: get_option(r, |r| Ok((r.u32()?, r.u32()?)))? });
        }
        let (are_gpus_amd, hides_gpus) = (r.bool()?, r.bool()?);
        let is_script = r.appended(Reader::u8)? == Some(1);
        Ok(Self { enforced, step_bytes, gpus, are_gpus_amd, hides_gpus, is_script })
    }
}
