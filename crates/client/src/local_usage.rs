//! The usage of a job on one machine. Its dcrun keeps it in a file of the state directory, from which dcweb draws it.

use crate::report::JobEfficiency;
use dc_model::codec::{ByteFormat, ByteLayout, ByteReader, ByteWriter};
use dc_model::usage::UsageSeries;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const USAGE_DIR: &str = "usage";
const FILES_MAX: usize = 100;

/// The figures of a job's latest run.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalJobUsage {
    /// The ranks that can run at once, and their cores and GPUs together.
    pub ranks: u64,
    pub cores: u64,
    pub gpus: u64,
    pub efficiency: JobEfficiency,
    pub advice: Vec<String>,
    /// For how long the running job has been silent, if that is unusual.
    pub silence: String,
    /// Only in the file of [`UsageFile::of_items`].
    pub items: Option<ItemTally>,
    #[serde(serialize_with = "encode_series", deserialize_with = "decode_series")]
    pub series: UsageSeries,
}

/// How far a job of `--items` is, on one machine or on a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ItemTally {
    pub answered: u64,
    pub set_aside: u64,
    /// `None` until the number of items is known.
    pub total: Option<u64>,
}

struct SeriesFormat;
impl ByteFormat for SeriesFormat {}

fn encode_series<S: Serializer>(series: &UsageSeries, to: S) -> Result<S::Ok, S::Error> {
    let mut writer = ByteWriter::new();
    SeriesFormat::put(series, &mut writer);
    writer.bytes.serialize(to)
}

fn decode_series<'de, D: Deserializer<'de>>(from: D) -> Result<UsageSeries, D::Error> {
    SeriesFormat::get(&mut ByteReader::new(&Vec::<u8>::deserialize(from)?)).map_err(serde::de::Error::custom)
}

#[derive(Debug)]
pub struct UsageFile {
    dir: PathBuf,
    uuid: String,
}

impl UsageFile {
    #[must_use]
    pub fn new(state_directory: &Path, uuid: &str) -> Self {
        Self { dir: state_directory.join(USAGE_DIR), uuid: uuid.to_owned() }
    }

    #[must_use]
    pub fn of_items(state_directory: &Path, uuid: &str) -> Self {
        Self::new(state_directory, &format!("{uuid}.items"))
    }

    #[must_use]
    pub fn read(&self) -> Option<LocalJobUsage> {
        serde_json::from_slice(&fs::read(self.dir.join(&self.uuid)).ok()?).ok()
    }

    /// Replaces the file. It is not synced: a crash may lose it.
    ///
    /// # Errors
    /// If the state directory cannot be written.
    pub fn write(&self, usage: &LocalJobUsage) -> io::Result<()> {
        let (path, partial) = (self.dir.join(&self.uuid), self.dir.join(format!("{}.new", self.uuid)));
        if !path.exists() {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            self.remove_oldest()?;
        }
        fs::write(&partial, serde_json::to_vec(usage)?)?;
        fs::rename(partial, path)
    }

    fn remove_oldest(&self) -> io::Result<()> {
        let with_time = |entry: fs::DirEntry| Some((entry.metadata().ok()?.modified().ok()?, entry.path()));
        let mut files: Vec<_> = fs::read_dir(&self.dir)?.flatten().filter_map(with_time).collect();
        files.sort();
        // Another dcrun may remove the same files.
        files.iter().rev().skip(FILES_MAX - 1).for_each(|(_, path)| drop(fs::remove_file(path)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::usage::CurrentUsage;

    #[test]
    fn only_the_newest_files_stay() {
        let state = tempfile::tempdir().unwrap();
        let mut usage = LocalJobUsage { cores: 2, ..LocalJobUsage::default() };
        usage.series.add(1000, 3000, CurrentUsage { mem_bytes: 7, ..CurrentUsage::default() });
        for job in 0..FILES_MAX + 5 {
            let file = UsageFile::new(state.path(), &format!("{job:03}"));
            file.write(&usage).unwrap();
            assert_eq!(file.read().as_ref(), Some(&usage));
        }
        assert_eq!(fs::read_dir(state.path().join(USAGE_DIR)).unwrap().count(), FILES_MAX);
        assert_eq!(UsageFile::new(state.path(), "004").read(), None);
    }
}
