//! Inputs of a run that are not in the job record, because they belong to the process that starts or submits
//! the job. A scheduler receives and stores them with the record, in this encoding.
//!
//! Encoding, little-endian: version u16 = 3; stdin ([`StdinSource`]); user (length u32, bytes); a launcher or none
//! (u8): family u8, path (length u32, bytes), timeout_ms u64, verbose u8; since_ns u64; directory (length u32, bytes);
//! notify (length u32, bytes); saved_permille u32. Version 2 ends after since_ns, and has grace_ms u64, unbuffered u8,
//! label u8 and openmp u8 before stdin, which repeat the record.

use super::StdinSource;
use crate::codec::{ByteFormat, ByteLayout, ByteReader, ByteWriter, DecodeError, NotEncoded};
use crate::stored::StoredFormat;
use crate::{MpiFamily, layouts};

const RUN_INPUTS_VERSION: u16 = 3;
const RUN_INPUTS_VERSION_2: u16 = 2;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RunInputs {
    /// Where the ranks' standard input comes from.
    pub stdin: StdinSource,
    /// The user's name, if a file name pattern contains it ([`super::JobRecord::needs_user_name`]); else empty.
    pub user: Vec<u8>,
    /// The launcher of an MPI job's ranks.
    pub launcher: Option<GangLauncher>,
    /// Output files last written before this time belong to an earlier job
    /// ([`StreamPlan::since_ns`](crate::wire::StreamPlan::since_ns)); 0: none does.
    pub since_ns: u64,
    /// The job's directory on a shared file system, where all nodes keep its checkpoints and results. Empty: each node
    /// has its own.
    pub shared_directory: Vec<u8>,
    /// The shell command that the scheduler submits at the job's end; empty: none.
    pub notify_command: Vec<u8>,
    /// Estimated core time that placement by cost saves, in thousandths of the job's.
    pub saved_permille: u32,
}

/// The program that launches the ranks of an MPI job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GangLauncher {
    pub family: MpiFamily,
    /// The program's absolute path.
    pub path: Vec<u8>,
    /// Time within which all ranks must have started, in ms.
    pub timeout_ms: u64,
    /// Whether the launcher's own messages are always shown.
    pub verbose: bool,
}

struct RunInputsV2Format;

impl ByteFormat for RunInputsV2Format {}

layouts! { StoredFormat;
    struct RunInputs { stdin, user, launcher, since_ns, shared_directory, notify_command, saved_permille }
    enum StdinSource: u8, "source" { 0 => Null, 1 => File(pattern), 2 => FileAt { path, offset, only }, 3 => Relay { only } }
    struct GangLauncher { family, path, timeout_ms, verbose }
}

layouts! { RunInputsV2Format;
    struct RunInputs {
        stdin: StoredFormat, user, launcher: StoredFormat, since_ns, shared_directory: NotEncoded, notify_command: NotEncoded, saved_permille: NotEncoded,
    }
}

impl RunInputs {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut w = ByteWriter::new();
        w.u16(RUN_INPUTS_VERSION);
        StoredFormat::put(self, &mut w);
        w.bytes
    }

    /// # Errors
    /// When the bytes have an unknown version, or are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut ByteReader::new(bytes);
        match r.u16()? {
            RUN_INPUTS_VERSION => StoredFormat::from_bytes(r.rest()),
            RUN_INPUTS_VERSION_2 => {
                let _repeated: (u64, (bool, bool, bool)) = RunInputsV2Format::get(r)?;
                RunInputsV2Format::from_bytes(r.rest())
            }
            _ => Err(DecodeError::Unknown("version")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SubtaskId;

    fn sample_inputs() -> RunInputs {
        RunInputs {
            stdin: StdinSource::Relay { only: Some(SubtaskId(0)) },
            user: b"me".to_vec(),
            launcher: Some(GangLauncher {
                family: MpiFamily::OpenMpi,
                path: b"/m".to_vec(),
                timeout_ms: 5,
                verbose: true,
            }),
            since_ns: 9,
            shared_directory: b"/d".to_vec(),
            notify_command: b"n".to_vec(),
            saved_permille: 7,
        }
    }

    #[test]
    fn run_inputs_match_golden_bytes() {
        let common = [
            3, 1, 0, 0, 0, 0, // stdin: relayed to subtask 0
            2, 0, 0, 0, b'm', b'e', // user
            1, 1, 2, 0, 0, 0, b'/', b'm', 5, 0, 0, 0, 0, 0, 0, 0, 1, // launcher
            9, 0, 0, 0, 0, 0, 0, 0, // since
        ];
        let golden = [&[3, 0][..], &common, &[2, 0, 0, 0, b'/', b'd', 1, 0, 0, 0, b'n', 7, 0, 0, 0]].concat();
        assert_eq!(sample_inputs().encode(), golden);
        assert_eq!(RunInputs::decode(&golden), Ok(sample_inputs()));
        assert_eq!(RunInputs::decode(&RunInputs::default().encode()), Ok(RunInputs::default()));
        // As written by the first release: 30 s of grace, unbuffered, OpenMP.
        let released = [&[2, 0, 0x30, 0x75, 0, 0, 0, 0, 0, 0, 1, 0, 1][..], &common].concat();
        assert_eq!(
            RunInputs::decode(&released),
            Ok(RunInputs {
                shared_directory: Vec::new(),
                notify_command: Vec::new(),
                saved_permille: 0,
                ..sample_inputs()
            })
        );
    }

    #[test]
    fn corrupt_run_inputs_never_panic() {
        let bytes = sample_inputs().encode();
        for end in 0..bytes.len() {
            assert!(RunInputs::decode(&bytes[..end]).is_err(), "{end}");
        }
        for at in 2..bytes.len() {
            for value in 0..=255 {
                let mut other = bytes.clone();
                other[at] = value;
                if let Ok(inputs) = RunInputs::decode(&other) {
                    assert_eq!(inputs.encode(), other, "byte {at} is {value}");
                }
            }
        }
        assert_eq!(RunInputs::decode(&[bytes, vec![0]].concat()), Err(DecodeError::TrailingBytes));
        assert_eq!(RunInputs::decode(&[4, 0]), Err(DecodeError::Unknown("version")));
    }
}
