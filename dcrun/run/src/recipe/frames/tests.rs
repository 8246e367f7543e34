//! Restarts of an imitated LAMMPS that is killed in the middle of a frame.

use super::act_on_last_line;
use super::formats::Content;
use flate2::Compression;
use flate2::write::GzEncoder;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

const EVERY: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Style {
    Atom,
    AtomGz,
    Extxyz,
    Yaml,
    Dcd,
    Xtc,
    AveTime,
    AveChunk,
    Print,
}

impl Style {
    fn kind(self) -> &'static str {
        match self {
            Self::Atom | Self::Yaml => "appended",
            Self::AtomGz | Self::Extxyz | Self::Dcd | Self::Xtc => "dump",
            Self::AveTime => "lines",
            Self::AveChunk => "blocks",
            Self::Print => "print:10",
        }
    }

    /// The bytes of a file with the frames from `first` to `last`.
    fn content(self, first: u64, last: u64) -> Vec<u8> {
        let mut bytes = match self {
            Self::AveTime | Self::AveChunk => b"# one\n# two\n".to_vec(),
            Self::Print if first == 0 => b"title\n".to_vec(),
            Self::Print => format!("#continued-at-step-{first}\n").into_bytes(),
            Self::Dcd => {
                let mut words = [0; 69];
                words[1] = u32::from_ne_bytes(*b"CORD");
                words[2..6].copy_from_slice(
                    &[(last - first) / EVERY + 1, first, EVERY, last].map(|word| word as u32),
                );
                words[67] = 1;
                words.map(u32::to_ne_bytes).concat()
            }
            _ => Vec::new(),
        };
        for step in (first..=last).step_by(EVERY as usize) {
            bytes.extend(self.frame(step));
        }
        bytes
    }

    fn frame(self, step: u64) -> Vec<u8> {
        let text = match self {
            Self::Atom | Self::AtomGz => format!(
                "ITEM: TIMESTEP\n{step}\nITEM: NUMBER OF ATOMS\n900\nITEM: BOX BOUNDS\n0 1\n0 1\n0 1\nITEM: ATOMS\n{}",
                "1 1 0.5 0.5 0.5 0.5 0.5 0.5\n".repeat(900)
            ),
            Self::Extxyz => format!("1\nTimestep={step} pbc=\"T T T\"\nAr 0 0 0\n"),
            Self::Yaml => format!("---\ntimestep: {step}\nnatoms: 1\ndata:\n  - [ 1 ]\n...\n"),
            Self::AveTime => format!("{step} 1.5\n"),
            Self::AveChunk => format!("{step} 2 9\n  1 0.5\n  2 0.5\n"),
            Self::Print => format!("value {step}\n"),
            Self::Dcd => return vec![step as u8; 56 + 3 * 12],
            Self::Xtc => {
                let mut words = [0; 17];
                words[..3].copy_from_slice(&[1995, 1, step as u32]);
                return words.map(u32::to_be_bytes).concat();
            }
        };
        text.into_bytes()
    }
}

struct Job {
    directory: tempfile::TempDir,
    style: Style,
    list: String,
}

impl Job {
    fn new(style: Style) -> Self {
        Self { directory: tempfile::tempdir().unwrap(), style, list: String::new() }
    }

    fn file(&self) -> PathBuf {
        self.directory.path().join("my out")
    }

    fn tell(&mut self, line: &str) {
        self.list += &format!("{line}\n");
        act_on_last_line(&self.list).unwrap();
    }

    fn open(&mut self, step: u64) {
        self.tell(&format!("open x {} {step} {}", self.style.kind(), self.file().display()));
    }

    /// Writes as LAMMPS would, apart from the last `missing_bytes`.
    fn write(&self, first: u64, last: u64, missing_bytes: usize) {
        let appends = self.style.kind() == "appended" && first > 0;
        let mut file = File::options()
            .create(true)
            .write(true)
            .append(appends)
            .truncate(!appends)
            .open(self.file())
            .unwrap();
        let mut bytes = self.style.content(first, last);
        bytes.truncate(bytes.len() - missing_bytes);
        if self.style == Style::AtomGz {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(&bytes).unwrap();
            encoder.flush().unwrap();
            bytes = if missing_bytes > 0 { encoder.get_ref().clone() } else { encoder.finish().unwrap() };
        }
        file.write_all(&bytes).unwrap();
    }

    /// Goes on from a step with a file that is open since step 0.
    fn restart(&mut self, step: u64, last: u64, missing_bytes: usize) {
        self.list = format!("step {step}\n");
        self.open(0);
        self.tell("run 0 300");
        self.tell("restart");
        let repeats_step = matches!(self.style, Style::AveTime | Style::AveChunk | Style::Print | Style::Xtc);
        self.write(if repeats_step { step } else { step + EVERY }, last, missing_bytes);
    }

    fn names(&self) -> Vec<String> {
        let entries = self.directory.path().read_dir().unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().display().to_string()).collect();
        names.sort();
        names
    }

    fn has_frame(&self, name: &str, step: u64) -> bool {
        let bytes = read(&self.directory.path().join(name));
        memchr::memmem::find(&bytes, &self.style.frame(step)).is_some()
    }

    fn assert_undisturbed(&self) {
        assert!(read(&self.file()) == self.style.content(0, 300), "{:?}: {:?}", self.style, self.names());
        assert!(!self.names().concat().contains("dc-"), "{:?}", self.names());
    }
}

fn read(path: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    Content::open(path, 0).unwrap().read_to_end(&mut bytes).unwrap();
    bytes
}

const ALL_STYLES: [Style; 9] = [
    Style::Atom,
    Style::AtomGz,
    Style::Extxyz,
    Style::Yaml,
    Style::Dcd,
    Style::Xtc,
    Style::AveTime,
    Style::AveChunk,
    Style::Print,
];

#[test]
fn several_restarts_lose_no_frame_and_repeat_none() {
    for style in ALL_STYLES {
        let mut job = Job::new(style);
        job.write(0, 140, 5);
        job.restart(100, 130, 6);
        job.restart(100, 230, 5);
        job.restart(200, 240, 7);
        // The newest restart file was of no use.
        job.restart(150, 300, 0);
        job.tell("end");
        job.assert_undisturbed();
        assert!(job.has_frame("my out.after-100", 130), "{style:?}");
        assert!(job.has_frame("my out.after-100-2", 120), "{style:?}");
        assert!(job.has_frame("my out.after-200", 220), "{style:?}");
    }
}

#[test]
fn a_part_of_an_abandoned_job_is_not_joined_to_a_new_one() {
    for style in ALL_STYLES {
        let mut job = Job::new(style);
        job.write(0, 140, 5);
        job.restart(100, 130, 5);
        job.write(0, 220, 5);
        job.restart(200, 300, 0);
        job.tell("end");
        job.assert_undisturbed();
    }
}

#[test]
fn a_file_that_was_closed_before_the_restart_keeps_its_later_steps() {
    for style in ALL_STYLES {
        let mut job = Job::new(style);
        job.write(0, 300, 0);
        job.list = "step 100\n".to_owned();
        job.open(0);
        if style == Style::Print {
            fs::write(job.file(), "#continued-at-step-100\n").unwrap();
        }
        job.tell("run 0 300");
        job.tell("close x");
        job.tell("run 0 500");
        job.tell("restart");
        job.assert_undisturbed();
        assert_eq!(job.names(), ["my out"]);
    }
}

#[test]
fn a_file_that_begins_after_the_restart_is_moved_aside() {
    for style in ALL_STYLES {
        let mut job = Job::new(style);
        job.write(120, 150, 5);
        job.list = "step 100\nrun 0 120\nrestart\n".to_owned();
        job.open(120);
        assert!(job.has_frame("my out.after-100", 130), "{style:?}");
        assert!(!job.has_frame("my out", 130), "{style:?}");
    }
}

#[test]
fn a_yaml_frame_gets_the_footer_that_lammps_had_not_flushed() {
    let mut job = Job::new(Style::Yaml);
    job.write(0, 100, 4);
    job.restart(100, 300, 0);
    job.assert_undisturbed();
}

#[test]
fn files_of_unknown_formats_and_fixes_are_kept_whole() {
    let mut job = Job::new(Style::Extxyz);
    let input = job.directory.path().join("input");
    let output = job.directory.path().join("output");
    for path in [&input, &output, &job.file()] {
        fs::write(path, "CDF, or anything else").unwrap();
    }
    job.list = "step 100\n".to_owned();
    job.open(0);
    job.tell(&format!("copy 1 {} {}", input.display(), output.display()));
    job.tell("restart");
    for path in [&output, &job.file()] {
        fs::write(path, "CDF, with the later frames").unwrap();
    }
    job.tell("end");
    assert_eq!(job.names(), ["input", "my out", "my out.dc-part1", "output", "output.dc-part1"]);
}

#[test]
fn a_wrong_list_is_refused() {
    for list in ["", "step x", "step 1\nopen x print:0 0 file", "step 1\nrun 1", "step 1\nopen x dump"] {
        assert!(act_on_last_line(list).is_err(), "{list}");
    }
}
