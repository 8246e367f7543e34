//! An output file of LAMMPS, and its parts from earlier attempts.
//!
//! LAMMPS overwrites most of its files when it opens them. So the file of a failed attempt becomes `NAME.dc-part1`,
//! and so on, and the parts are joined when LAMMPS has closed the file. Frames leave a file only after their copy is
//! on the disk, and the parts are in order at every instant, so a kill at any point loses none.

use super::formats::{Content, FrameIndex, Layout, YAML_FOOTER, correct_dcd_header};
use crate::messages;
use dc_sys::files::{AtomicFile, escaped, shared};
use flate2::Compression;
use flate2::write::GzEncoder;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

const PART_SUFFIX: &str = ".dc-part";
const LINKS_MAX: usize = 40;
/// LAMMPS compresses a dump with such a name, or writes it in binary, and then does not append.
const NOT_APPENDED_EXTENSIONS: [&str; 9] =
    ["gz", "zst", "bz2", "xz", "lzma", "lz4", "br", "bin", "lammpsbin"];

#[derive(Debug)]
pub(crate) struct OutputFile {
    path: PathBuf,
    is_plain_text: bool,
}

impl OutputFile {
    /// Follows symbolic links, so that the parts lie beside the data. `None` if there is no regular file and no part.
    pub(crate) fn find(name: &Path) -> Option<Self> {
        if shared::is_planted(name) {
            return None;
        }
        let mut path = name.to_owned();
        for _ in 0..LINKS_MAX {
            // Such a link leads to a stream of the process that follows it.
            if path.starts_with("/proc") || path.starts_with("/dev/fd") {
                return None;
            }
            let Ok(target) = path.read_link() else { break };
            path = path.parent()?.join(target);
        }
        let extension = name.extension().unwrap_or_default();
        let is_plain_text = !NOT_APPENDED_EXTENSIONS.iter().any(|known| extension == *known);
        let file = Self { path, is_plain_text };
        if file.path.is_file() || !file.parts().is_empty() { Some(file) } else { None }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn is_plain_text(&self) -> bool {
        self.is_plain_text
    }

    pub(crate) fn has_known_format(&self, layout: Layout) -> io::Result<bool> {
        Ok(!self.path.exists() || FrameIndex::read(&self.path, layout)?.is_some())
    }

    fn with_suffix(&self, suffix: &str) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(suffix);
        name.into()
    }

    fn part(&self, number: usize) -> PathBuf {
        self.with_suffix(&format!("{PART_SUFFIX}{number}"))
    }

    /// The numbers of the parts, in order. They have gaps where another user has taken a name.
    fn part_numbers(&self) -> Vec<usize> {
        let prefix = self.with_suffix(PART_SUFFIX);
        let prefix = prefix.file_name().unwrap_or_default().to_string_lossy();
        let mut numbers = Vec::new();
        for entry in fs::read_dir(self.path.with_file_name(".")).into_iter().flatten().flatten() {
            let name = entry.file_name();
            numbers.extend(
                name.to_string_lossy().strip_prefix(&*prefix).and_then(|end| end.parse::<usize>().ok()),
            );
        }
        numbers.retain(|number| self.part(*number).is_file() && !shared::is_planted(&self.part(*number)));
        numbers.sort_unstable();
        numbers
    }

    fn parts(&self) -> Vec<PathBuf> {
        self.part_numbers().into_iter().map(|number| self.part(number)).collect()
    }

    fn next_part(&self) -> PathBuf {
        let mut number = self.part_numbers().pop().unwrap_or(0) + 1;
        while self.part(number).symlink_metadata().is_ok() {
            number += 1;
        }
        self.part(number)
    }

    /// The parts, and then the file itself.
    fn pieces(&self) -> Vec<PathBuf> {
        let mut pieces = self.parts();
        if self.path.exists() {
            pieces.push(self.path.clone());
        }
        pieces
    }

    pub(crate) fn rename_to_part(&self) -> io::Result<()> {
        if !self.path.exists() {
            return Ok(());
        }
        fs::rename(&self.path, self.next_part())
    }

    /// Copies a file that may be an input or an output, unless the last part is such a copy.
    pub(crate) fn copy_to_part(&self) -> io::Result<()> {
        if self.identical_last_part()?.is_some() {
            return Ok(());
        }
        let original = File::open(&self.path)?;
        let part = shared::new_private_file(&self.next_part())?;
        part.set_permissions(original.metadata()?.permissions())?;
        write_durably(part, original, false)
    }

    /// Removes the copy of a file that has turned out to be an input.
    pub(crate) fn remove_needless_copy(&self) -> io::Result<()> {
        match self.identical_last_part()? {
            Some(part) => fs::remove_file(part),
            None => {
                self.tell_of_parts();
                Ok(())
            }
        }
    }

    fn identical_last_part(&self) -> io::Result<Option<PathBuf>> {
        match self.parts().pop() {
            Some(part) if have_same_bytes(&part, &self.path)? => Ok(Some(part)),
            _ => Ok(None),
        }
    }

    fn tell_of_parts(&self) {
        if !self.parts().is_empty() {
            let name = escaped(&self.path);
            messages::print_message(&format!(
                "what was written to {name} before a restart is in {name}.dc-part*"
            ));
        }
    }

    /// Moves aside the frames from the position `limit` on, half-written ones, and those that a later part has too.
    /// The file itself is left out unless `includes_file`, since LAMMPS has it open.
    pub(crate) fn cut(
        &self,
        layout: Layout,
        limit: u64,
        restart_step: u64,
        includes_file: bool,
    ) -> io::Result<()> {
        let pieces = if includes_file { self.pieces() } else { self.parts() };
        let mut later_start = None;
        for piece in pieces.iter().rev() {
            let index = if pieces.len() == 1 {
                FrameIndex::read_end(piece, layout, limit)?
            } else {
                FrameIndex::read(piece, layout)?
            };
            let Some(index) = index else { continue };
            let start = index.frames.first().map(|frame| frame.position);
            let own_limit = match (start, later_start) {
                // A run from the beginning has written the later part, so this one is left from another run.
                (Some(start), Some(later_start)) if later_start <= start => 0,
                (_, Some(later_start)) => limit.min(later_start + u64::from(layout.may_repeat_first_frame())),
                (_, None) => limit,
            };
            self.cut_piece(piece, &index, own_limit, restart_step)?;
            later_start = start.into_iter().chain(later_start).min();
        }
        Ok(())
    }

    fn cut_piece(&self, piece: &Path, index: &FrameIndex, limit: u64, restart_step: u64) -> io::Result<()> {
        // Steps fall where an earlier job has written to the same file, or where they were reset.
        let mut kept_count = index.frames.len();
        let mut next_position = u64::MAX;
        for frame in index.frames.iter().rev() {
            if frame.position < limit || frame.position > next_position {
                break;
            }
            next_position = frame.position;
            kept_count -= 1;
        }
        let first_moved = index.frames.get(kept_count);
        let kept_bytes = match first_moved {
            Some(frame) => frame.offset,
            None => index.whole_bytes,
        };
        if kept_bytes < index.total_bytes {
            let aside = self.unused_aside_name(restart_step);
            let header = Content::open(piece, 0)?.take(index.header_bytes);
            let moved = header.chain(Content::open(piece, kept_bytes)?);
            write_durably(File::create_new(&aside)?, moved, index.is_compressed)?;
            if index.is_dcd {
                correct_dcd_header(&aside, first_moved.map(|frame| frame.position))?;
            }
            messages::print_message(&format!(
                "the frames of {} after step {restart_step} are moved to {}",
                escaped(&self.path),
                escaped(&aside)
            ));
        } else if index.lacks_yaml_footer {
            return write_durably(
                File::options().append(true).open(piece)?,
                YAML_FOOTER.as_bytes(),
                index.is_compressed,
            );
        } else if !index.is_unterminated {
            return Ok(());
        }
        if index.is_compressed {
            let mut rewritten = GzEncoder::new(AtomicFile::for_target(piece)?, Compression::default());
            io::copy(&mut Content::open(piece, 0)?.take(kept_bytes), &mut rewritten)?;
            return Ok(rewritten.finish()?.commit_target()?);
        }
        File::options().write(true).open(piece)?.set_len(kept_bytes)?;
        if index.is_dcd {
            correct_dcd_header(piece, None)?;
        }
        Ok(())
    }

    fn unused_aside_name(&self, restart_step: u64) -> PathBuf {
        let mut name = self.with_suffix(&format!(".after-{restart_step}"));
        let mut number = 1;
        while name.symlink_metadata().is_ok() {
            number += 1;
            name = self.with_suffix(&format!(".after-{restart_step}-{number}"));
        }
        name
    }

    /// Makes one file of the parts and the file itself. Parts in a format that is not known stay as they are.
    pub(crate) fn join(&self, layout: Layout, restart_step: u64) -> io::Result<()> {
        if self.parts().is_empty() {
            return Ok(());
        }
        self.cut(layout, u64::MAX, restart_step, true)?;
        let pieces = self.pieces();
        let mut indexes = Vec::new();
        for piece in &pieces {
            let Some(index) = FrameIndex::read(piece, layout)? else {
                self.tell_of_parts();
                return Ok(());
            };
            indexes.push(index);
        }
        // The header comes from the first piece that has one. That of a DCD file has the step of its first frame.
        let has_header =
            |index: &FrameIndex| !index.frames.is_empty() || index.total_bytes > 0 && !index.is_dcd;
        let first = indexes.iter().position(has_header).unwrap_or_default();
        let mut last_position = indexes[first].frames.last().map(|frame| frame.position);
        for (piece, index) in pieces.iter().zip(&indexes).skip(first + 1) {
            let mut frames = index.frames.iter().skip_while(|frame| Some(frame.position) == last_position);
            let Some(first_new) = frames.next() else { continue };
            let offset = if index.is_compressed { 0 } else { first_new.offset };
            // Compressed files are joined as they are.
            let mut source = File::open(piece)?;
            source.seek(SeekFrom::Start(offset))?;
            write_durably(File::options().append(true).open(&pieces[first])?, source, false)?;
            last_position = index.frames.last().map(|frame| frame.position);
        }
        if indexes[first].is_dcd {
            correct_dcd_header(&pieces[first], None)?;
        }
        for piece in pieces[first + 1..].iter().rev() {
            fs::remove_file(piece)?;
        }
        fs::rename(&pieces[first], &self.path)?;
        pieces[..first].iter().rev().try_for_each(fs::remove_file)
    }
}

fn have_same_bytes(one: &Path, other: &Path) -> io::Result<bool> {
    if one.metadata()?.len() != other.metadata()?.len() {
        return Ok(false);
    }
    let mut one = BufReader::new(File::open(one)?);
    let mut other = File::open(other)?;
    loop {
        let bytes = one.fill_buf()?;
        if bytes.is_empty() {
            return Ok(true);
        }
        let mut other_bytes = vec![0; bytes.len()];
        other.read_exact(&mut other_bytes)?;
        if bytes != other_bytes {
            return Ok(false);
        }
        one.consume(other_bytes.len());
    }
}

/// Writes to a file, and waits until the bytes are on the disk.
fn write_durably(mut file: File, mut content: impl Read, compresses: bool) -> io::Result<()> {
    if compresses {
        let mut encoder = GzEncoder::new(file, Compression::default());
        io::copy(&mut content, &mut encoder)?;
        file = encoder.finish()?;
    } else {
        io::copy(&mut content, &mut file)?;
    }
    file.sync_data()
}
