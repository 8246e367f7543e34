//! The messages between a rank's shim and the starter: one datagram each, over a socket that preserves their
//! boundaries. Long data (arguments, environment) is passed in a memfd.

use dc_host::launch::{LaunchedProcess, ProcessLaunchError};
use dc_host::process::syscalls::ProcessTermination;
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::wire::AttemptUsage;
use dc_model::{CpuSet, LaunchStage};
use nix::unistd::Pid;

/// Maximum size of a datagram between a shim and the starter, in bytes.
pub const SHIM_MESSAGE_BYTES_MAX: usize = 16 << 10;
/// The variable with the starter's address for shims: the socket's name and the token, in hexadecimal.
pub const GANG_VARIABLE: &str = "DC_GANG";
/// Settings that Open MPI 5's launcher takes only from its environment: directory and host file. Not passed on to
/// ranks.
pub const PRTE_LAUNCHER_VARS: [&str; 2] = ["PRTE_MCA_prte_tmpdir_base", "PRTE_MCA_prte_default_hostfile"];
/// The starter's first argument that makes it a shim.
pub const SHIM_ROLE_ARG: &str = "rank";
pub const SHIM_TOKEN_BYTES: usize = 16;

/// Messages from a shim to its starter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FromShim {
    Hello {
        /// Proves that the shim was started by this starter's launcher.
        token: [u8; SHIM_TOKEN_BYTES],
        /// The shim's MPI rank.
        rank: u32,
        /// The number of ranks in MPI.
        size: u32,
    },
    /// The kernel's exec has succeeded.
    Started(LaunchedProcess),
    Refused(ProcessLaunchError),
    /// The kernel has ended, and is not reaped yet.
    Ended(ProcessTermination, AttemptUsage),
}

/// How a shim starts its kernel. Sent as descriptors: a file with this struct, standard output, error, and maybe input.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ShimLaunchSpec {
    pub program: Vec<u8>,
    /// The kernel's arguments, argv\[0\] first.
    pub argv: Vec<Vec<u8>>,
    /// Variables in addition to those that the launcher has set.
    pub env: Vec<Vec<u8>>,
    pub cwd: Option<Vec<u8>>,
    /// The CPUs to bind the kernel to; empty for no binding.
    pub cpus: CpuSet,
    /// The NUMA node to prefer memory from.
    pub numa: Option<u32>,
    /// The files through which the kernel joins its cgroups.
    pub groups: Vec<Vec<u8>>,
    /// The initial limits of open files.
    pub files_max: Option<(u64, u64)>,
}

/// The one-byte message that tells a shim to launch its kernel. It carries the descriptors of the launch specification
/// and the streams.
pub const LAUNCH_MESSAGE: u8 = 1;
/// The starter's reply to the kernel's end, which allows the shim to reap it.
pub const REAP_MESSAGE: u8 = 2;

impl FromShim {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut w = ByteWriter::new();
        match self {
            Self::Hello { token, rank, size } => {
                w.u8(1);
                w.raw(token);
                w.u32(*rank);
                w.u32(*size);
            }
            Self::Started(launched) => {
                w.u8(2);
                w.i32(launched.pid.as_raw());
                w.i32(launched.mempolicy_errno.unwrap_or(0));
                w.u8(u8::from(launched.bound_cpus.is_some()));
                launched.bound_cpus.clone().unwrap_or_default().encode(&mut w);
            }
            Self::Refused(refused) => {
                w.u8(3);
                w.u8(refused.stage as u8);
                w.i32(refused.errno);
            }
            Self::Ended(ProcessTermination::Exited(status), usage) => {
                w.raw(&[4, *status]);
                usage.encode(&mut w);
            }
            Self::Ended(ProcessTermination::Signalled(signal), usage) => {
                w.raw(&[5, *signal]);
                usage.encode(&mut w);
            }
        }
        w.bytes
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut ByteReader::new(bytes);
        let message = match r.u8()? {
            1 => Self::Hello { token: r.array()?, rank: r.u32()?, size: r.u32()? },
            2 => {
                let pid = r.i32()?;
                if pid <= 1 {
                    return Err(DecodeError::Invalid("process"));
                }
                let memory = r.i32()?;
                let is_bound = r.bool()?;
                let cpus = CpuSet::decode(r)?;
                Self::Started(LaunchedProcess {
                    pid: Pid::from_raw(pid),
                    mempolicy_errno: if memory != 0 { Some(memory) } else { None },
                    bound_cpus: if is_bound { Some(cpus) } else { None },
                })
            }
            3 => Self::Refused(ProcessLaunchError {
                stage: LaunchStage::from_number(r.u8()?).ok_or(DecodeError::Unknown("launch stage"))?,
                errno: r.i32()?,
            }),
            4 => Self::Ended(ProcessTermination::Exited(r.u8()?), AttemptUsage::decode(r)?),
            5 => Self::Ended(ProcessTermination::Signalled(r.u8()?), AttemptUsage::decode(r)?),
            _ => return Err(DecodeError::Unknown("message")),
        };
        r.expect_end()?;
        Ok(message)
    }
}

impl ShimLaunchSpec {
    /// Encodes the launch specification for the memfd that is passed to the shim.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut w = ByteWriter::new();
        w.bytes(&self.program);
        for list in [&self.argv, &self.env, &self.groups] {
            w.u32(list.len() as u32);
            list.iter().for_each(|item| w.bytes(item));
        }
        w.u8(u8::from(self.cwd.is_some()));
        w.bytes(self.cwd.as_deref().unwrap_or_default());
        self.cpus.encode(&mut w);
        w.u8(u8::from(self.numa.is_some()));
        w.u32(self.numa.unwrap_or(0));
        let (soft, hard) = self.files_max.unwrap_or((0, 0));
        w.u8(u8::from(self.files_max.is_some()));
        w.u64(soft);
        w.u64(hard);
        w.bytes
    }

    /// Decodes a launch specification from the content of the memfd that the starter passed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut ByteReader::new(bytes);
        let program = r.bytes()?.to_vec();
        let mut list = || -> Result<Vec<Vec<u8>>, DecodeError> {
            (0..r.count(4)?).map(|_| r.bytes().map(<[u8]>::to_vec)).collect()
        };
        let argv = list()?;
        let env = list()?;
        let groups = list()?;
        let has_cwd = r.bool()?;
        let cwd = r.bytes()?.to_vec();
        let cpus = CpuSet::decode(r)?;
        let has_numa = r.bool()?;
        let numa = r.u32()?;
        let has_files = r.bool()?;
        let soft = r.u64()?;
        let hard = r.u64()?;
        r.expect_end()?;
        Ok(Self {
            program,
            argv,
            env,
            cwd: if has_cwd { Some(cwd) } else { None },
            cpus,
            numa: if has_numa { Some(numa) } else { None },
            groups,
            files_max: if has_files { Some((soft, hard)) } else { None },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_corruption_does_not_panic() {
        let launched = LaunchedProcess {
            pid: Pid::from_raw(77),
            mempolicy_errno: Some(1),
            bound_cpus: Some(CpuSet::from_iter([1, 70])),
        };
        for message in [
            FromShim::Hello { token: [7; SHIM_TOKEN_BYTES], rank: 1, size: 2 },
            FromShim::Started(launched),
            FromShim::Refused(ProcessLaunchError { stage: LaunchStage::Exec, errno: 2 }),
            FromShim::Ended(ProcessTermination::Exited(3), AttemptUsage::default()),
            FromShim::Ended(ProcessTermination::Signalled(9), AttemptUsage::default()),
        ] {
            let bytes = message.encode();
            assert_eq!(FromShim::decode(&bytes), Ok(message));
            for at in 0..bytes.len() * 8 {
                let mut damaged = bytes.clone();
                damaged[at / 8] ^= 1 << (at % 8);
                let _ = FromShim::decode(&damaged);
                let _ = FromShim::decode(&bytes[..at / 8]);
            }
        }
        let spec = ShimLaunchSpec {
            program: b"/k".to_vec(),
            argv: vec![b"k".to_vec(), Vec::new()],
            env: vec![b"A=1".to_vec()],
            cwd: Some(b"/".to_vec()),
            cpus: CpuSet::from_iter([3]),
            numa: Some(1),
            groups: vec![b"/g/tasks".to_vec()],
            files_max: Some((1, 2)),
        };
        assert_eq!(ShimLaunchSpec::decode(&spec.encode()), Ok(spec));
        assert_eq!(
            ShimLaunchSpec::decode(&ShimLaunchSpec::default().encode()),
            Ok(ShimLaunchSpec::default())
        );
    }
}
