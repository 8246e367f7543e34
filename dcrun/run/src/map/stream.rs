//! Cuts the output of a decompressor into pieces as it comes, and maps several of them at a time. Their output keeps the
//! order of the input.

use super::inputs::unnamed_file;
use super::records::{Header, RecordFormat};
use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, PipeReader, Read, Seek, StdinLock, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitCode};
use std::thread::{self, JoinHandle};

/// The first argument that makes dcrun act as this program.
pub const STREAM_ROLE_ARG: &str = "--dc-map-stream";
const BUFFER_BYTES: usize = 256 << 10;

/// Standard input, with a copy of what was consumed of it.
struct CopiedInput {
    input: BufReader<StdinLock<'static>>,
    copy: Vec<u8>,
}

impl Read for CopiedInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

impl BufRead for CopiedInput {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.input.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.copy.extend_from_slice(&self.input.buffer()[..count]);
        self.input.consume(count);
    }
}

impl CopiedInput {
    /// Moves whole records into a file until it has so many bytes of them. Returns their length.
    fn write_records(
        &mut self,
        format: &RecordFormat,
        offset: u64,
        wanted: u64,
        file: &mut File,
    ) -> io::Result<u64> {
        let mut scratch = Vec::new();
        let mut length = 0;
        loop {
            let bytes = format.skip_record(self, offset + length, &mut scratch)?;
            length += bytes;
            let is_complete = bytes == 0 || length >= wanted;
            if is_complete || self.copy.len() >= BUFFER_BYTES {
                file.write_all(&self.copy)?;
                self.copy.clear();
            }
            if is_complete {
                return Ok(length);
            }
        }
    }
}

/// Passes a mapper's standard error on in whole lines, so that the counters of several mappers do not mix.
fn forward_lines(errors: PipeReader) -> io::Result<()> {
    for line in BufReader::new(errors).split(b'\n') {
        let mut line = line?;
        line.push(b'\n');
        io::stderr().write_all(&line)?;
    }
    Ok(())
}

struct Mapper {
    process: Child,
    output: File,
    forwarder: JoinHandle<io::Result<()>>,
}

impl Mapper {
    fn start(mut command: Command, piece: File) -> io::Result<Self> {
        let output = unnamed_file()?;
        let (errors, writer) = io::pipe()?;
        let forwarder = thread::Builder::new().spawn(move || forward_lines(errors))?;
        let process = command.stdin(piece).stdout(output.try_clone()?).stderr(writer).spawn()?;
        Ok(Self { process, output, forwarder })
    }
}

/// The mappers that run, oldest first.
#[derive(Default)]
struct RunningMappers(VecDeque<Mapper>);

impl RunningMappers {
    /// Prints the output of the oldest mappers until at most `left` run. Returns the status of the first that has failed.
    fn finish_all_but(&mut self, left: usize) -> io::Result<Option<u8>> {
        while self.0.len() > left
            && let Some(Mapper { mut process, mut output, forwarder }) = self.0.pop_front()
        {
            let status = process.wait()?;
            forwarder.join().map_err(|_| io::Error::other("a mapper's messages are lost"))??;
            if !status.success() {
                return Ok(Some(status.code().unwrap_or(128 + status.signal().unwrap_or(0)) as u8));
            }
            output.rewind()?;
            io::copy(&mut output, &mut io::stdout())?;
        }
        io::stdout().flush()?;
        Ok(None)
    }
}

/// The arguments are WORKERS PIECE_BYTES RECORDS HEADER COMMAND... The command gets a piece's offset, length and number too.
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    match map_pieces(&Vec::from_iter(args)) {
        Ok(status) => status.into(),
        Err(error) => {
            dc_cli::print_error_line(
                "dcrun",
                &format!("cannot cut the unpacked input into pieces in TMPDIR: {error}"),
            );
            ExitCode::FAILURE
        }
    }
}

fn map_pieces(args: &[OsString]) -> io::Result<u8> {
    let usage = || io::Error::other("dcrun starts this by itself");
    let [workers, piece_bytes, format, header, program, words @ ..] = args else { return Err(usage()) };
    let workers: usize = workers.to_string_lossy().parse().map_err(|_| usage())?;
    let piece_bytes = piece_bytes.to_string_lossy().parse().map_err(|_| usage())?;
    let format = RecordFormat::parse(format.as_bytes()).map_err(io::Error::other)?;
    let mut input =
        CopiedInput { input: BufReader::with_capacity(BUFFER_BYTES, io::stdin().lock()), copy: Vec::new() };
    let mut end = Header::parse(&header.to_string_lossy()).ok_or_else(usage)?.skip(&format, &mut input)?;
    let header = std::mem::take(&mut input.copy);
    let mut mappers = RunningMappers::default();
    let mut offset = 0;
    let mut count = 0;
    loop {
        let mut piece = unnamed_file()?;
        piece.write_all(&header)?;
        end += input.write_records(&format, end, piece_bytes, &mut piece)?;
        piece.rewind()?;
        if let Some(status) = mappers.finish_all_but(workers.saturating_sub(1))? {
            return Ok(status);
        }
        let mut command = Command::new(program);
        command.args(words).args([offset, end - offset, count].map(|number| number.to_string()));
        mappers.0.push_back(Mapper::start(command, piece)?);
        count += 1;
        offset = end;
        if input.fill_buf()?.is_empty() {
            return Ok(mappers.finish_all_but(0)?.unwrap_or(0));
        }
    }
}
