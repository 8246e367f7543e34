//! Only a complete and valid checkpoint is accepted, however its bytes are chunked.

use super::super::Region;
use super::*;
use dc_model::Attempt;
use dc_sys::files::OpenDir;

const JOB: JobUuid = JobUuid([3; 16]);
const SUBTASK: SubtaskId = SubtaskId(4);
const RESTART: Restart = Restart { attempt: Attempt(2), step: 7 };

fn open_store(path: &std::path::Path) -> CheckpointStore {
    std::fs::create_dir_all(path.join(layout::CHECKPOINT_DIR)).unwrap();
    CheckpointStore::open(&OpenDir::open(path).unwrap(), JOB).unwrap()
}

fn bytes_of(from: &CheckpointStore) -> Vec<u8> {
    let file = from.open_unverified(SUBTASK, RESTART).unwrap();
    file.read_prefix(file.len_bytes()).unwrap()
}

fn receive_in_chunks(
    to: &CheckpointStore,
    restart: Restart,
    bytes: &[u8],
    announced_bytes: u64,
    cut: usize,
) -> Result<(), RecordFileError> {
    let mut incoming = to.receive(SUBTASK, restart, announced_bytes)?;
    for chunk in bytes.chunks(cut) {
        incoming.append(chunk)?;
    }
    incoming.finish()
}

#[test]
fn receive_accepts_only_valid_checkpoints_in_any_chunking() {
    let tmp = tempfile::tempdir().unwrap();
    let (from, to) = (open_store(&tmp.path().join("a")), open_store(&tmp.path().join("b")));
    let data: Vec<u8> = (0..1000u32).map(|i| i as u8).collect();
    from.write(SUBTASK, RESTART, &[Region { id: 1, data: &data }]).unwrap();
    let good = bytes_of(&from);
    let len = good.len() as u64;
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 1;
        assert!(receive_in_chunks(&to, RESTART, &bad, len, 64).is_err(), "byte {at} changed");
    }
    for cut in [0, 1, 50, good.len() - 1] {
        assert!(receive_in_chunks(&to, RESTART, &good[..cut], len, 64).is_err(), "only {cut} bytes");
        assert!(
            receive_in_chunks(&to, RESTART, &good[..cut], cut as u64, 64).is_err(),
            "{cut} bytes, and said so"
        );
    }
    let longer = [&good[..], &[0]].concat();
    assert!(receive_in_chunks(&to, RESTART, &longer, len, 64).is_err());
    assert!(receive_in_chunks(&to, RESTART, &longer, len + 1, 64).is_err());
    assert!(
        receive_in_chunks(&to, Restart { step: 8, ..RESTART }, &good, len, 64).is_err(),
        "another step's name"
    );
    assert_eq!(to.list(SUBTASK).unwrap(), vec![]);
    let names = std::fs::read_dir(tmp.path().join("b/ckpt/00000004")).unwrap().count();
    assert_eq!(names, 0, "nothing is left of what was refused");
    for cut in [1, 7, 64, 5000] {
        receive_in_chunks(&to, RESTART, &good, len, cut).unwrap();
        assert_eq!(bytes_of(&to), good);
        to.open_verified(SUBTASK, RESTART).unwrap();
    }
    assert_eq!(to.list(SUBTASK).unwrap(), vec![RESTART]);
}
