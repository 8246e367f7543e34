//! New checkpoints of other users' jobs, as reported by their starters. A user can impersonate the starter
//! and change the files at any time: so reports are bounded, nothing here waits for the user's processes, and
//! the partner verifies what it receives.

use crate::starter::client::JobDir;
use crate::starter::transfer::changes::Key;
use crate::starter::transfer::location::Location;
use dc_data::line::LineError;
use dc_model::cluster::data::PIECE_BYTES_MAX;
use dc_model::{JobUuid, Restart, SubtaskId};
use dc_spool::layout;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// Limit of subtasks whose checkpoints are tracked: more than a node runs.
const KNOWN_MAX: usize = 1 << 18;

/// The newest reported checkpoint of each subtask.
#[derive(Debug, Default)]
pub(super) struct Reported(BTreeMap<Key, Restart>);

impl Reported {
    /// Records a reported checkpoint; returns whether it is newer.
    pub fn on_told(&mut self, key: Key, restart: Restart) -> bool {
        let is_news = self.0.get(&key).map_or(self.0.len() < KNOWN_MAX, |known| *known < restart);
        if is_news {
            self.0.insert(key, restart);
        }
        is_news
    }

    /// Forgets a closed job.
    pub fn close(&mut self, job: JobUuid) {
        self.0.retain(|(of, _), _| *of != job);
    }

    pub fn newest(&self, key: Key) -> Option<Restart> {
        self.0.get(&key).copied()
    }

    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.0.keys()
    }
}

/// Sends a checkpoint to a partner; `false` if it no longer exists or the partner rejects it.
pub(super) fn give(
    job_dir: &JobDir,
    there: &mut Location<'_>,
    subtask: SubtaskId,
    restart: Restart,
) -> Result<bool, LineError> {
    let name = format!("{}/{}/{}", layout::CKPT, layout::subtask_dir(subtask), layout::checkpoint(restart));
    let opened = job_dir.open_in_job(&name).and_then(|file| Ok((file.metadata()?.len(), file)));
    let Ok((bytes, file)) = opened else { return Ok(false) };
    let upload = there.write(subtask, restart, bytes, &mut |take| {
        let mut at = 0;
        while at < bytes {
            let left = usize::try_from(bytes - at).unwrap_or(usize::MAX);
            let piece = read_or_zeroes(&file, at, left.min(PIECE_BYTES_MAX));
            at += piece.len() as u64;
            take(piece)?;
        }
        Ok(())
    });
    match upload {
        Ok(()) => Ok(true),
        Err(LineError::Refused(why)) => {
            tracing::debug!(job = %job_dir.job(), %subtask, %restart, "a checkpoint is not copied: {}", why.escape_debug());
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

/// Pads with zeros, so that the announced length is always sent and the connection stays usable for other
/// jobs. The receiver detects the damage by the checksum.
fn read_or_zeroes(file: &File, at: u64, bytes: usize) -> Vec<u8> {
    let mut piece = vec![0; bytes];
    let mut filled = 0;
    while let Some(rest) = piece.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match file.read_at(rest, at + filled as u64) {
            Ok(count) if count > 0 => filled += count,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            _ => break,
        }
    }
    piece
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::Attempt;

    #[test]
    fn only_news_count_and_not_without_end() {
        let (one, two) = (Restart { attempt: Attempt(1), step: 1 }, Restart { attempt: Attempt(1), step: 2 });
        let (ann, bob) = (JobUuid([1; 16]), JobUuid([2; 16]));
        let mut others = Reported::default();
        let told = [two, one, two].map(|restart| others.on_told((ann, SubtaskId(7)), restart));
        assert_eq!((told, others.newest((ann, SubtaskId(7)))), ([true, false, false], Some(two)));
        let taken = (0..=KNOWN_MAX as u32).filter(|i| others.on_told((bob, SubtaskId(*i)), one)).count();
        assert_eq!(taken, KNOWN_MAX - 1);
        others.close(bob);
        assert_eq!(others.keys().count(), 1);
    }

    #[test]
    fn a_file_that_shrinks_keeps_its_announced_length() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("f");
        std::fs::write(&path, "abc").unwrap();
        assert_eq!(read_or_zeroes(&File::open(&path).unwrap(), 1, 4), *b"bc\0\0");
    }
}
