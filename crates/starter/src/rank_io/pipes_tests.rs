//! Tests of output pipes, mainly that end of file from a prelaunched process that never ran does not end the rank's
//! streams.

use super::*;
use dc_model::CpuSet;
use dc_model::wire::FrameBuffer;
use nix::unistd::write;
use std::io::Read;
use std::os::unix::net::UnixStream;

fn launch() -> AttemptLaunch {
    AttemptLaunch {
        subtask: SubtaskId(1),
        attempt: Attempt(1),
        rank: Rank(0),
        cpus: CpuSet::new(),
        cores: 1,
        numa: None,
        cells: 1,
        block: None,
        args: Vec::new(),
        resume_before: None,
        predecessor: None,
        follows_unused_grants: false,
        resources: Default::default(),
    }
}

struct PipeFixture {
    streams: OutputPipes,
    out: OutputSocket,
    reader: UnixStream,
    frames: FrameBuffer,
}

impl PipeFixture {
    fn new() -> Self {
        let (ours, reader) = UnixStream::pair().unwrap();
        reader.set_nonblocking(true).unwrap();
        let out = OutputSocket::new(Some(ours), 0);
        Self { streams: OutputPipes::new().unwrap(), out, reader, frames: FrameBuffer::default() }
    }

    fn open(&mut self) -> (OwnedFd, StreamKey) {
        self.streams.open(&launch(), false).unwrap()
    }

    /// Returns the frames that the reader gets from the readable pipes: the bytes, and whether they are the last.
    fn received_frames(&mut self) -> Vec<(Vec<u8>, bool)> {
        self.streams.on_readable(&mut self.out);
        self.out.flush();
        let mut chunk = [0; 4096];
        if let Ok(bytes) = self.reader.read(&mut chunk) {
            self.frames.push(&chunk[..bytes]);
        }
        let mut received = Vec::new();
        while let Some((kind, body)) = self.frames.next_frame().unwrap() {
            let frame = OutputFrame::decode(kind, body).unwrap();
            received.push((frame.bytes, frame.is_last));
        }
        received
    }
}

#[test]
fn eof_of_discarded_prelaunch_is_not_reported() {
    let mut it = PipeFixture::new();
    let (peer_end, first) = it.open();
    it.streams.mark_prelaunched([Some(first), None]);
    drop(peer_end);
    assert_eq!(it.received_frames(), []);
    it.streams.discard([Some(first), None]);
    // Only the end of the process created in its place is reported.
    let (peer_end, second) = it.open();
    write(&peer_end, b"said\n").unwrap();
    drop(peer_end);
    assert_eq!(it.received_frames(), [(b"said\n".to_vec(), false)]);
    it.streams.on_rank_ended(second, Instant::now(), &mut it.out, &mut StarterTimers::default());
    assert_eq!(it.received_frames(), [(Vec::new(), true)]);
}

#[test]
fn eof_is_reported_even_if_exec_is_noticed_late() {
    for knows_before in [true, false] {
        let mut it = PipeFixture::new();
        let (peer_end, key) = it.open();
        it.streams.mark_prelaunched([Some(key), None]);
        write(&peer_end, b"said\n").unwrap();
        assert_eq!(it.received_frames(), [(b"said\n".to_vec(), false)]);
        if knows_before {
            it.streams.mark_executed([Some(key), None], &mut it.out);
        }
        drop(peer_end);
        let last = [(Vec::new(), true)];
        assert_eq!(it.received_frames(), if knows_before { &last[..] } else { &[] });
        it.streams.mark_executed([Some(key), None], &mut it.out);
        it.streams.on_rank_ended(key, Instant::now(), &mut it.out, &mut StarterTimers::default());
        assert_eq!(it.received_frames(), if knows_before { &[] } else { &last[..] });
        assert!(it.streams.is_empty());
    }
}

/// The kernel reports at most 4,095 readable bytes for a terminal.
#[test]
fn pty_held_by_other_process_is_drained_and_closed() {
    let mut it = PipeFixture::new();
    let (peer_end, key) = it.streams.open_terminal(&launch()).unwrap();
    assert_eq!(nix::unistd::isatty(&peer_end), Ok(true));
    fcntl(&peer_end, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).unwrap();
    let written: usize = std::iter::from_fn(|| write(&peer_end, &[b'\n'; 1000]).ok()).sum();
    it.streams.on_rank_ended(key, Instant::now(), &mut it.out, &mut StarterTimers::default());
    it.streams.on_drain_timeout(key, &mut it.out);
    let received: Vec<_> = (0..1000).flat_map(|_| it.received_frames()).collect();
    assert_eq!(received.iter().map(|(bytes, _)| bytes.len()).sum::<usize>(), written);
    assert!(received.last().unwrap().1 && it.streams.is_empty());
}
