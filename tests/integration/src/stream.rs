//! Collects a process's output so that a test can read it while the process still runs.

use crate::wait::DEADLINE;
use std::io::Read;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Instant;

#[derive(Default)]
struct CaptureBuffer {
    bytes: Vec<u8>,
    is_closed: bool,
}

/// One output stream of a process, collected by a thread.
#[derive(Clone, Default)]
pub struct CapturedStream {
    state: Arc<(Mutex<CaptureBuffer>, Condvar)>,
}

impl CapturedStream {
    /// Returns an empty stream that is already closed.
    #[must_use]
    pub fn empty() -> Self {
        let stream = Self::default();
        stream.state.0.lock().unwrap().is_closed = true;
        stream
    }

    /// Spawns a thread that reads `source` until end of file.
    #[must_use]
    pub fn collect(mut source: impl Read + Send + 'static) -> Self {
        let stream = Self::default();
        let shared = stream.clone();
        std::thread::spawn(move || {
            let mut piece = vec![0; 1 << 16];
            loop {
                let count = match source.read(&mut piece) {
                    Ok(count) => count,
                    Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                    Err(_) => 0, // A pseudo-terminal ends with an error.
                };
                let (state, changed) = &*shared.state;
                let mut state = state.lock().unwrap();
                state.bytes.extend_from_slice(&piece[..count]);
                state.is_closed = count == 0;
                changed.notify_all();
                if count == 0 {
                    return;
                }
            }
        });
        stream
    }

    #[must_use]
    pub fn bytes(&self) -> Vec<u8> {
        self.state.0.lock().unwrap().bytes.clone()
    }

    /// All output so far, as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.state.0.lock().unwrap().bytes).into_owned()
    }

    /// Waits until `look` finds something in the output. Returns `None` at the deadline or at end of file.
    pub fn wait_until<T>(&self, mut look: impl FnMut(&[u8]) -> Option<T>) -> Option<T> {
        let start = Instant::now();
        let (state, changed) = &*self.state;
        let mut state = state.lock().unwrap();
        loop {
            if let Some(found) = look(&state.bytes) {
                return Some(found);
            }
            let left = DEADLINE.checked_sub(start.elapsed())?;
            if state.is_closed {
                return None;
            }
            state = changed.wait_timeout(state, left).unwrap().0;
        }
    }

    /// Waits for a complete line that contains `part`.
    pub fn wait_for_line(&self, part: &str) -> Option<String> {
        self.wait_until(|bytes| {
            let text = String::from_utf8_lossy(bytes);
            let whole = text.split_inclusive(['\n', '\r']).filter(|line| line.ends_with(['\n', '\r']));
            whole.map(|line| line.trim_end()).find(|line| line.contains(part)).map(str::to_owned)
        })
    }

    /// Waits for end of file. Returns false at the deadline.
    pub fn wait_for_eof(&self) -> bool {
        let start = Instant::now();
        let (state, changed) = &*self.state;
        let mut state = state.lock().unwrap();
        while !state.is_closed {
            let Some(left) = DEADLINE.checked_sub(start.elapsed()) else { return false };
            state = changed.wait_timeout(state, left).unwrap().0;
        }
        true
    }
}
