//! `dcrun --dc-frames LIST` keeps the output files of LAMMPS whole over a restart: no frame is lost, and none repeats.
//!
//! The input that `recipes/lammps.toml` makes for a restart appends a line to LIST for each [`Event`], and calls this
//! role, which acts on the last line. Only LAMMPS knows the names of its files, since they may have variables.

mod formats;
mod parts;
#[cfg(test)]
mod tests;

use crate::messages;
use dc_sys::files::escaped;
use formats::{Layout, PrintSchedule};
use parts::OutputFile;
use std::ffi::OsString;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fs, io};

pub const FRAMES_ROLE_ARG: &str = "--dc-frames";

#[derive(thiserror::Error, Debug)]
enum FramesError {
    #[error("cannot read the list of output files: {0}")]
    UnreadableList(io::Error),
    #[error("the list of output files has a wrong line: {}", escaped(line))]
    WrongLine { line: String },
    #[error("cannot keep the frames of {}: {source}", escaped(file))]
    Output { file: PathBuf, source: io::Error },
}

/// What LAMMPS writes into a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// `appended`: a dump that LAMMPS appends to, unless it is compressed or binary.
    AppendedDump,
    /// `dump`
    Dump,
    /// `lines`: the file of a fix with one line for each step.
    Lines,
    /// `blocks`: the file of a fix with a step and a number of rows, and then these rows.
    Blocks,
    /// `print:EVERY`: the file of fix print, which need not name its steps.
    Print { every: NonZeroU64 },
}

/// A line of the list.
#[derive(Debug)]
enum Event<'a> {
    /// `open ID KIND STEP FILE`: a dump or a fix is about to be defined.
    Open(Definition<'a>),
    /// `copy WORD...`: an unknown fix is about to be defined, and any of its words may be a file that it overwrites.
    Copy(&'a str),
    /// `close ID`: a dump or a fix has been removed.
    Close(&'a str),
    /// `run FIRST LAST`: the steps of a run of the original input.
    Run(RangeInclusive<u64>),
    /// `restart`: the run that contains the restart file's step is about to go on.
    Restart,
    /// `end`: all files are closed.
    End,
}

#[derive(Debug)]
struct Definition<'a> {
    id: &'a str,
    kind: Kind,
    step: u64,
    file: &'a str,
}

impl<'a> Event<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        match verb {
            "open" => Definition::parse(rest).map(Self::Open),
            "copy" => Some(Self::Copy(rest)),
            "close" => Some(Self::Close(rest)),
            "run" => {
                let (first, last) = rest.split_once(' ')?;
                Some(Self::Run(first.parse().ok()?..=last.parse().ok()?))
            }
            "restart" => Some(Self::Restart),
            "end" => Some(Self::End),
            _ => None,
        }
    }
}

impl<'a> Definition<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let mut words = text.splitn(4, ' ');
        let id = words.next()?;
        let kind = match words.next()? {
            "appended" => Kind::AppendedDump,
            "dump" => Kind::Dump,
            "lines" => Kind::Lines,
            "blocks" => Kind::Blocks,
            other => Kind::Print { every: other.strip_prefix("print:")?.parse().ok()? },
        };
        Some(Self { id, kind, step: words.next()?.parse().ok()?, file: words.next()? })
    }

    /// The files of the definition. With `%` there is one for each writing rank. With `*` there is one for each frame,
    /// which LAMMPS only ever replaces by the frame of the same step.
    fn files(&self) -> Vec<OutputFile> {
        let is_dump = matches!(self.kind, Kind::AppendedDump | Kind::Dump);
        if is_dump && self.file.contains('*') {
            return Vec::new();
        }
        if is_dump && self.file.contains('%') {
            let of_rank =
                |rank: u32| OutputFile::find(Path::new(&self.file.replacen('%', &rank.to_string(), 1)));
            return (0..).map_while(of_rank).collect();
        }
        OutputFile::find(Path::new(self.file)).into_iter().collect()
    }
}

/// A dump or a fix with a file.
#[derive(Debug)]
struct Output<'a> {
    definition: &'a Definition<'a>,
    /// The runs in which it has taken part.
    runs: Vec<RangeInclusive<u64>>,
    is_open: bool,
    /// Whether it was open at the restart file's step or later.
    is_continued: bool,
}

impl Output<'_> {
    fn layout(&self) -> Layout<'_> {
        match self.definition.kind {
            Kind::AppendedDump | Kind::Dump => Layout::Dump,
            Kind::Lines => Layout::Lines,
            Kind::Blocks => Layout::Blocks,
            Kind::Print { every } => Layout::Print(PrintSchedule { every, runs: &self.runs }),
        }
    }

    fn for_each_file(&self, action: impl Fn(&OutputFile) -> io::Result<()>) -> Result<(), FramesError> {
        for file in self.definition.files() {
            action(&file).map_err(|source| FramesError::Output { file: file.path().to_owned(), source })?;
        }
        Ok(())
    }

    /// Whether LAMMPS will append to the file.
    fn stays_in_place(&self, file: &OutputFile) -> bool {
        self.definition.kind == Kind::AppendedDump && file.is_plain_text()
    }

    /// Takes the frames out of the way of a definition that lies before the restart file's step.
    fn protect(&self) -> Result<(), FramesError> {
        self.for_each_file(|file| if self.stays_in_place(file) { Ok(()) } else { file.rename_to_part() })
    }

    fn cut_after(&self, restart_step: u64) -> Result<(), FramesError> {
        let layout = self.layout();
        let limit = layout.position_after(restart_step);
        self.for_each_file(|file| file.cut(layout, limit, restart_step, self.stays_in_place(file)))
    }

    /// Moves aside what a failed attempt wrote for a definition that lies after the restart file's step.
    fn begin_anew(&self, restart_step: u64) -> Result<(), FramesError> {
        let layout = self.layout();
        let limit = match layout {
            Layout::Dump => self.definition.step,
            Layout::Lines | Layout::Blocks | Layout::Print(_) => 0,
        };
        self.for_each_file(|file| {
            if !self.stays_in_place(file) && !file.has_known_format(layout)? {
                return file.rename_to_part();
            }
            file.cut(layout, limit, restart_step, true)?;
            file.join(layout, restart_step)
        })
    }

    fn join(&self, restart_step: u64) -> Result<(), FramesError> {
        self.for_each_file(|file| file.join(self.layout(), restart_step))
    }
}

/// What the lines of the list before the last one have said.
#[derive(Default, Debug)]
struct History<'a> {
    outputs: Vec<Output<'a>>,
    copied: Vec<&'a str>,
    has_restarted: bool,
}

impl<'a> History<'a> {
    fn record(&mut self, event: &'a Event<'a>) {
        let open_outputs = self.outputs.iter_mut().filter(|output| output.is_open);
        match event {
            Event::Open(definition) => {
                // A fix replaces the one with the same ID.
                for output in open_outputs {
                    output.is_open = output.definition.id != definition.id;
                }
                let is_continued = self.has_restarted;
                self.outputs.push(Output { definition, runs: Vec::new(), is_open: true, is_continued });
            }
            Event::Copy(words) => self.copied.extend(words.split_whitespace()),
            Event::Close(id) => open_outputs.for_each(|output| output.is_open = output.definition.id != *id),
            Event::Run(steps) => open_outputs.for_each(|output| output.runs.push(steps.clone())),
            Event::Restart => {
                self.has_restarted = true;
                open_outputs.for_each(|output| output.is_continued = true);
            }
            Event::End => {}
        }
    }

    fn act(&self, event: &Event, restart_step: u64) -> Result<(), FramesError> {
        let mut open_outputs = self.outputs.iter().filter(|output| output.is_open);
        match event {
            Event::Open(definition) => {
                let output = Output { definition, runs: Vec::new(), is_open: true, is_continued: false };
                let mut continued = self.outputs.iter().filter(|earlier| earlier.is_continued);
                if !self.has_restarted {
                    output.protect()
                } else if continued.any(|earlier| earlier.definition.file == definition.file) {
                    // The file has nothing of a failed attempt any more.
                    Ok(())
                } else {
                    output.begin_anew(restart_step)
                }
            }
            Event::Copy(words) => {
                let new_words = words.split_whitespace().filter(|word| !self.copied.contains(word));
                for_each_named_file(new_words, OutputFile::copy_to_part)
            }
            Event::Close(id) => match open_outputs.find(|output| output.definition.id == *id) {
                Some(output) => output.join(restart_step),
                None => Ok(()),
            },
            Event::Run(_) => Ok(()),
            Event::Restart => open_outputs.try_for_each(|output| output.cut_after(restart_step)),
            Event::End => {
                self.outputs.iter().rev().try_for_each(|output| output.join(restart_step))?;
                for_each_named_file(self.copied.iter().copied(), OutputFile::remove_needless_copy)
            }
        }
    }
}

fn for_each_named_file<'a>(
    words: impl Iterator<Item = &'a str>,
    action: impl Fn(&OutputFile) -> io::Result<()>,
) -> Result<(), FramesError> {
    for word in words {
        let path = Path::new(word);
        if path.is_file()
            && let Some(file) = OutputFile::find(path)
        {
            action(&file).map_err(|source| FramesError::Output { file: path.to_owned(), source })?;
        }
    }
    Ok(())
}

/// Acts on the last line of a list. Its first line is `step STEP`, with the step of the restart file.
fn act_on_last_line(list: &str) -> Result<(), FramesError> {
    let wrong = |line: &str| FramesError::WrongLine { line: line.to_owned() };
    let mut lines = list.lines();
    let first_line = lines.next().unwrap_or_default();
    let step = first_line.strip_prefix("step ").and_then(|step| step.parse().ok());
    let restart_step = step.ok_or_else(|| wrong(first_line))?;
    let mut events = Vec::new();
    for line in lines {
        events.push(Event::parse(line).ok_or_else(|| wrong(line))?);
    }
    let Some((last, earlier)) = events.split_last() else { return Ok(()) };
    let mut history = History::default();
    for event in earlier {
        history.record(event);
    }
    history.act(last, restart_step)
}

pub fn main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let list = fs::read_to_string(args.next().unwrap_or_default()).map_err(FramesError::UnreadableList);
    match list.and_then(|list| act_on_last_line(&list)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            messages::print_message(&error.to_string());
            ExitCode::FAILURE
        }
    }
}
