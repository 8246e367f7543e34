//! Tests of stdin forwarding: replay from the start, independent ranks, and the buffer limit.

use super::*;

fn input(only: Option<u32>, kept_bytes_max: u64) -> StdinForwarder {
    let source = StdinSource::Relay { only: only.map(SubtaskId) };
    let mut input = StdinForwarder::new(&source, kept_bytes_max, Arc::new(|_| ())).unwrap();
    // Without a thread: the test supplies what is read.
    input.read_requests = Some(channel().0);
    input
}

/// Returns what a rank is sent when it requests input from offset `at`.
fn request_input(input: &mut StdinForwarder, subtask: u32, at: u64) -> (Vec<u8>, Option<InputContinuation>) {
    input.on_input_request(SubtaskId(subtask), Attempt(1), at, 4);
    let (mut all, mut last) = (Vec::new(), None);
    input.send_to_waiting_ranks(|message| {
        if let ToStarter::Input { subtask: s, bytes, then, .. } = message
            && s.0 == subtask
        {
            all.extend_from_slice(bytes);
            last = Some(*then);
        }
        true
    });
    (all, last)
}

#[test]
fn stdin_is_read_on_demand() {
    let mut input = input(Some(0), 100);
    input.send_to_waiting_ranks(|_| true);
    assert!(!input.is_read_pending);
    assert_eq!(request_input(&mut input, 0, 0), (vec![], None));
    assert!(input.is_read_pending);
    input.on_read(Ok(b"abcdef".to_vec()));
    assert!(!input.is_read_pending);
    assert_eq!(request_input(&mut input, 0, 0), (b"abcd".to_vec(), Some(InputContinuation::More)));
    assert!(!input.is_read_pending, "there is some left");
    assert_eq!(request_input(&mut input, 0, 4), (b"ef".to_vec(), Some(InputContinuation::More)));
    assert_eq!(request_input(&mut input, 0, 6), (vec![], None));
    assert!(input.is_read_pending);
    input.on_read(Ok(Vec::new()));
    assert_eq!(request_input(&mut input, 0, 6), (vec![], Some(InputContinuation::End)));
    // Another attempt gets all of it again, with its end.
    input.on_rank_ended(Some(SubtaskId(0)));
    assert_eq!(request_input(&mut input, 0, 0).0, b"abcd");
    assert_eq!(request_input(&mut input, 0, 6).1, Some(InputContinuation::End));
}

#[test]
fn input_beyond_buffer_limit_cannot_be_replayed() {
    let mut input = input(Some(0), 8);
    for start in [0, 4, 8] {
        assert!(!input.is_input_lost_for(SubtaskId(0)));
        request_input(&mut input, 0, start);
        input.on_read(Ok(b"abcd".to_vec()));
        assert_eq!(request_input(&mut input, 0, start).0, b"abcd");
    }
    assert!(input.is_input_lost_for(SubtaskId(0)) && !input.is_input_lost_for(SubtaskId(1)));
    assert!(input.pieces.is_empty(), "what it has taken is of no use to anybody");
    assert_eq!(request_input(&mut input, 0, 0).1, Some(InputContinuation::Lost));
}

#[test]
fn ranks_read_stdin_independently() {
    let mut input = input(None, 8);
    request_input(&mut input, 0, 0);
    request_input(&mut input, 1, 0);
    input.on_read(Ok(b"abcd".to_vec()));
    assert_eq!(request_input(&mut input, 0, 0).0, b"abcd");
    assert_eq!(request_input(&mut input, 1, 0).0, b"abcd");
    // The second rank stops reading, which must not hold up the first.
    for start in [4, 8, 12] {
        request_input(&mut input, 0, start);
        input.on_read(Ok(b"efgh".to_vec()));
        assert_eq!(request_input(&mut input, 0, start).0, b"efgh");
    }
    assert_eq!(input.end_offset - input.start_offset, 8, "no more than the cap");
    assert_eq!(request_input(&mut input, 1, 4).1, Some(InputContinuation::Lost));
    assert!(input.is_input_lost_for(SubtaskId(7)));
}

#[test]
fn read_error_is_not_end_of_input() {
    let mut input = input(Some(0), 8);
    request_input(&mut input, 0, 0);
    assert!(input.on_read(Err(io::Error::other("broken"))).unwrap().contains("broken"));
    assert_eq!(request_input(&mut input, 0, 0).1, Some(InputContinuation::Lost));
}

#[test]
fn zero_buffer_limit_still_delivers_input() {
    let mut input = input(Some(0), 0);
    request_input(&mut input, 0, 0);
    input.on_read(Ok(b"ab".to_vec()));
    assert_eq!(request_input(&mut input, 0, 0).0, b"ab", "it is sent before it is dropped");
    assert!(input.is_input_lost_for(SubtaskId(0)));
}
