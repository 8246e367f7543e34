//! Fuzz targets for items: the streams from a caller, a worker, the dispatcher and a node dispatcher, and the answer
//! log.

use dc_items::dispatcher::{ItemDispatcher, ItemDispatcherSettings};
use dc_items::frame::{self, write_frame};
use dc_items::input::{ItemInputChunk, ItemInputParser};
use dc_items::log::{self, AnswerLogIndex, AnswerLogLookup, AnswerRecordHeader, RECORD_HEADER_BYTES};
use dc_items::node_dispatcher::{ItemWorkerExit, NodeDispatcher, WorkerRankOutcome};
use dc_items::{ItemFormat, dispatcher, node_dispatcher};

const ITEM_COUNT: u64 = 4;

fn encode_items(format: ItemFormat, kind: u8) -> Vec<u8> {
    let mut bytes = Vec::new();
    for number in 0..ITEM_COUNT {
        match format {
            ItemFormat::Lines => bytes.extend(format!("{number}\n").bytes()),
            ItemFormat::Frames => write_frame(&mut bytes, kind, number, b"xy"),
        }
    }
    bytes
}

/// Returns the bytes of all items, and whether the input ended cleanly.
fn split_input(format: ItemFormat, bytes: &[u8], read_bytes: usize) -> (Vec<u8>, bool) {
    let (mut input, mut reads, mut items) =
        (ItemInputParser::new(format), bytes.chunks(read_bytes), Vec::new());
    loop {
        match input.next_chunk(3) {
            Ok(None) => input.push(reads.next().unwrap_or_default()),
            Ok(Some(ItemInputChunk::Items(run))) => items.extend_from_slice(run.bytes()),
            Ok(Some(ItemInputChunk::End)) => return (items, true),
            Ok(Some(_)) => {}
            Err(_) => return (items, false),
        }
    }
}

/// A dispatcher with a few items, and a node that has one item on each of its workers.
struct ItemFuzzJob {
    dispatcher: ItemDispatcher,
    dispatcher_actions: dispatcher::ItemDispatcherActions,
    node_dispatcher: NodeDispatcher,
    node_actions: node_dispatcher::NodeDispatcherActions,
}

impl ItemFuzzJob {
    fn new(format: ItemFormat) -> Self {
        let settings =
            ItemDispatcherSettings { format, is_unordered: false, is_logged: true, held_bytes_max: 1 << 20 };
        let (dispatcher, node_dispatcher) = (ItemDispatcher::new(settings), NodeDispatcher::new(format, 1));
        let mut job = Self {
            dispatcher,
            node_dispatcher,
            dispatcher_actions: Default::default(),
            node_actions: Default::default(),
        };
        let mut input = ItemInputParser::new(format);
        input.push(&encode_items(format, frame::ITEM_KIND));
        job.dispatcher.step(
            dispatcher::ItemDispatcherEvent::Input(input.next_chunk(ITEM_COUNT).unwrap().unwrap()),
            &mut job.dispatcher_actions,
        );
        job.dispatcher
            .step(dispatcher::ItemDispatcherEvent::NodeConnected(0, "n"), &mut job.dispatcher_actions);
        (0..ITEM_COUNT as u32).for_each(|worker| {
            job.step_node_dispatcher(node_dispatcher::NodeDispatcherEvent::Joined(worker))
        });
        job.exchange();
        job
    }

    fn step_node_dispatcher(&mut self, event: node_dispatcher::NodeDispatcherEvent<'_>) {
        self.node_dispatcher.step(0, event, &mut self.node_actions);
    }

    fn exchange(&mut self) {
        self.step_node_dispatcher(node_dispatcher::NodeDispatcherEvent::Dispatch);
        self.dispatcher.step(
            dispatcher::ItemDispatcherEvent::FromNode(
                0,
                &std::mem::take(&mut self.node_actions.to_dispatcher),
            ),
            &mut self.dispatcher_actions,
        );
        self.dispatcher.step(dispatcher::ItemDispatcherEvent::Dispatch, &mut self.dispatcher_actions);
        let sent = self.dispatcher_actions.to_nodes.remove(&0).unwrap_or_default();
        self.step_node_dispatcher(node_dispatcher::NodeDispatcherEvent::FromDispatcher(&sent));
        self.step_node_dispatcher(node_dispatcher::NodeDispatcherEvent::Dispatch);
    }

    fn assert_answers_unique(&self) {
        let counts = self.dispatcher.counts();
        assert!(counts.answered + counts.set_aside <= ITEM_COUNT);
        assert_eq!(index(&self.dispatcher_actions.log).count(), counts.answered);
    }
}

pub fn frames(data: &[u8]) {
    for format in [ItemFormat::Lines, ItemFormat::Frames] {
        let whole = split_input(format, data, data.len().max(1));
        assert_eq!(whole, split_input(format, data, 7), "the size of reads matters");
        assert!(
            whole.0.len() <= data.len() + 1 && (format == ItemFormat::Frames || whole.0.starts_with(data))
        );

        let mut job = ItemFuzzJob::new(format);
        data.chunks(9).for_each(|bytes| {
            job.step_node_dispatcher(node_dispatcher::NodeDispatcherEvent::Output(0, bytes))
        });
        let status = data.len() as u8 % 2;
        let end = ItemWorkerExit {
            status,
            is_signal: false,
            rank: WorkerRankOutcome::Alive,
            text: "end".to_owned(),
            unread_bytes: 0,
        };
        job.step_node_dispatcher(node_dispatcher::NodeDispatcherEvent::Ended(0, end));
        job.exchange();
        assert!(job.dispatcher.counts().answered <= 1, "a worker answers only its own items");
        job.assert_answers_unique();

        let mut job = ItemFuzzJob::new(format);
        job.dispatcher.step(dispatcher::ItemDispatcherEvent::FromNode(0, data), &mut job.dispatcher_actions);
        job.dispatcher.step(dispatcher::ItemDispatcherEvent::Dispatch, &mut job.dispatcher_actions);
        job.assert_answers_unique();

        let mut job = ItemFuzzJob::new(format);
        job.step_node_dispatcher(node_dispatcher::NodeDispatcherEvent::FromDispatcher(data));
        job.exchange();
        job.assert_answers_unique();
    }
}

fn answered_job(format: ItemFormat) -> ItemFuzzJob {
    let mut job = ItemFuzzJob::new(format);
    let answers = encode_items(format, frame::ANSWER_KIND);
    for (worker, answer) in (0..).zip(answers.chunks(answers.len() / ITEM_COUNT as usize)) {
        job.step_node_dispatcher(node_dispatcher::NodeDispatcherEvent::Output(worker, answer));
    }
    job
}

pub fn stream_seeds() -> Vec<Vec<u8>> {
    let mut caller = Vec::new();
    write_frame(&mut caller, frame::OPEN_KIND, 0, b"");
    write_frame(&mut caller, frame::NOTE_KIND, 1, b"note");
    let of_format = |format| {
        let mut dispatcher_actions = Vec::new();
        // The kind of a run of items.
        write_frame(&mut dispatcher_actions, 0x80, 0, &encode_items(format, frame::ITEM_KIND));
        [
            encode_items(format, frame::ITEM_KIND),
            encode_items(format, frame::ANSWER_KIND),
            answered_job(format).node_actions.to_dispatcher,
            dispatcher_actions,
        ]
    };
    [ItemFormat::Lines, ItemFormat::Frames].into_iter().flat_map(of_format).chain([caller]).collect()
}

/// Indexes every record regardless of its checksum, which a mutation would never get past.
fn index(mut bytes: &[u8]) -> AnswerLogIndex {
    let mut index = AnswerLogIndex::default();
    while let Some((head, rest)) = bytes.split_first_chunk::<RECORD_HEADER_BYTES>()
        && let Some(head) = AnswerRecordHeader::parse(head)
        && let Some((answers, rest)) = rest.split_at_checked(head.bytes as usize)
    {
        let (before, segment) = (index.count(), usize::from(head.is_intact(answers)));
        index.add(&head, segment);
        if index.count() > before {
            let ends = [head.first, head.first + head.count - 1];
            assert_eq!(ends.map(|item| index.find(item)), [AnswerLogLookup::Segment(segment); 2]);
        }
        bytes = rest;
    }
    index
}

pub fn log(data: &[u8]) {
    let index = index(data.get(log::SEGMENT_HEADER_BYTES..).unwrap_or_default());
    assert!(index.count() <= data.len() as u64);
    if let AnswerLogLookup::MissingUntil(Some(until)) = index.find(0) {
        assert!(until > 0 && matches!(index.find(until), AnswerLogLookup::Segment(_)));
    }
}

pub fn log_seeds() -> Vec<Vec<u8>> {
    let of_format = |format| {
        let mut job = answered_job(format);
        job.exchange();
        assert_eq!(job.dispatcher.counts().answered, ITEM_COUNT);
        [log::segment_header([7; 16]), job.dispatcher_actions.log].concat()
    };
    [ItemFormat::Lines, ItemFormat::Frames].map(of_format).to_vec()
}
