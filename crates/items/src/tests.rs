//! Simulates the dispatcher, nodes and workers in virtual time, with seeded faults.

use crate::batch::ItemBatch;
use crate::dispatcher::{ItemDispatcher, ItemDispatcherNotice, ItemDispatcherSettings};
use crate::frame::{self, ItemByteQueue, ItemFrame, ItemProtocolError};
use crate::input::{ItemInputChunk, ItemInputParser};
use crate::log::{self, AnswerLogIndex, AnswerLogLookup, AnswerRecordHeader};
use crate::node_dispatcher::{ItemWorkerExit, ItemWorkerOrder, NodeDispatcher, WorkerRankOutcome};
use crate::{ITEM_BYTES_MAX, ItemFormat, dispatcher, node_dispatcher};
use std::collections::BTreeMap;

const TICK_NS: u64 = 200_000;

struct LcgRng(u64);

impl LcgRng {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}

#[derive(Clone)]
struct ItemScenario {
    format: ItemFormat,
    is_unordered: bool,
    items: u64,
    nodes: u32,
    workers: u32,
    /// The processing time of an item.
    item_ns: fn(u64) -> u64,
    /// A worker flushes when it has buffered more than this, and at its end.
    buffer_bytes: usize,
    poison: Vec<u64>,
    /// A worker is killed in one of this many ticks, and a node is lost in one of twenty times as many.
    kills: u64,
    /// How often an item is answered.
    copies: fn(u64) -> usize,
    held_bytes_max: usize,
}

const BASE_SCENARIO: ItemScenario = ItemScenario {
    format: ItemFormat::Lines,
    is_unordered: false,
    items: 2000,
    nodes: 2,
    workers: 2,
    item_ns: |_| 10_000,
    buffer_bytes: 0,
    poison: Vec::new(),
    kills: 1 << 40,
    copies: |_| 1,
    held_bytes_max: 1 << 20,
};

fn encode_item(format: ItemFormat, kind: u8, number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    match format {
        ItemFormat::Lines => bytes.extend(format!("{number}\n").bytes()),
        ItemFormat::Frames => frame::write_frame(&mut bytes, kind, number, number.to_string().as_bytes()),
    }
    bytes
}

/// The number in the first line or frame, and its length.
fn decode_first_item(format: ItemFormat, bytes: &[u8]) -> Option<(u64, usize)> {
    match format {
        ItemFormat::Frames => {
            ItemFrame::parse_first(bytes, ITEM_BYTES_MAX).unwrap().map(|it| (it.number, it.size()))
        }
        ItemFormat::Lines => {
            let end = bytes.iter().position(|byte| *byte == b'\n')?;
            Some((str::from_utf8(&bytes[..end]).unwrap().parse().unwrap(), end + 1))
        }
    }
}

#[derive(Default)]
struct FakeItemWorker {
    pipe: ItemByteQueue,
    is_closed: bool,
    /// The item being processed, and when it is finished.
    work: Option<(u64, u64)>,
    written: Vec<u8>,
    last_poll_ns: u64,
}

struct FakeItemNode {
    node_dispatcher: NodeDispatcher,
    out: node_dispatcher::NodeDispatcherActions,
    processes: BTreeMap<u32, FakeItemWorker>,
    has_spoken: bool,
}

impl FakeItemNode {
    fn new(case: &ItemScenario, id: u32, now_ns: u64) -> Self {
        let (mut node_dispatcher, mut out) =
            (NodeDispatcher::new(case.format, 3), node_dispatcher::NodeDispatcherActions::default());
        let workers = id * case.workers..(id + 1) * case.workers;
        workers.for_each(|worker| {
            node_dispatcher.step(now_ns, node_dispatcher::NodeDispatcherEvent::Joined(worker), &mut out)
        });
        Self { node_dispatcher, out, processes: BTreeMap::new(), has_spoken: false }
    }

    fn tick(&mut self, case: &ItemScenario, now_ns: u64, random: &mut LcgRng) {
        for (id, order) in self.out.orders.drain(..) {
            match order {
                ItemWorkerOrder::Start => {
                    assert!(self.processes.insert(id, FakeItemWorker::default()).is_none())
                }
                ItemWorkerOrder::Items(run) => {
                    let process = self.processes.get_mut(&id).unwrap();
                    assert!(!process.is_closed);
                    process.pipe.push(run.bytes());
                }
                ItemWorkerOrder::Close => self.processes.get_mut(&id).unwrap().is_closed = true,
                ItemWorkerOrder::Note(_) | ItemWorkerOrder::Release => {}
                ItemWorkerOrder::AddExtra(_) | ItemWorkerOrder::Kill => {
                    unreachable!("no caller directs workers")
                }
            }
        }
        for (id, mut process) in std::mem::take(&mut self.processes) {
            let status = process.run(case, now_ns).or((random.below(case.kills) == 0).then_some(137));
            let mut step = |event| self.node_dispatcher.step(now_ns, event, &mut self.out);
            let flushes = status == Some(0) || process.written.len() > case.buffer_bytes;
            let written = if flushes { std::mem::take(&mut process.written) } else { Vec::new() };
            written
                .chunks(1 + random.below(500) as usize)
                .for_each(|it| step(node_dispatcher::NodeDispatcherEvent::Output(id, it)));
            let unread_bytes = process.pipe.front().len() as u64;
            if let Some(status) = status {
                let end = ItemWorkerExit {
                    status,
                    is_signal: status != 0,
                    rank: WorkerRankOutcome::Alive,
                    text: status.to_string(),
                    unread_bytes,
                };
                step(node_dispatcher::NodeDispatcherEvent::Ended(id, end));
                continue;
            }
            if let Some(watch) = self
                .node_dispatcher
                .next_drain_poll(id, process.last_poll_ns)
                .filter(|it| it.due_ns <= now_ns)
            {
                let last_poll_ns = std::mem::replace(&mut process.last_poll_ns, now_ns);
                if unread_bytes == 0 && (watch.is_eager || process.work.is_none()) {
                    self.node_dispatcher.step(
                        now_ns,
                        node_dispatcher::NodeDispatcherEvent::Drained { worker: id, last_poll_ns },
                        &mut self.out,
                    );
                }
            }
            self.processes.insert(id, process);
        }
    }
}

impl FakeItemWorker {
    /// Runs the process for one tick. Returns its status if it ends.
    fn run(&mut self, case: &ItemScenario, now_ns: u64) -> Option<u8> {
        let mut free_ns = now_ns - TICK_NS;
        loop {
            if let Some((item, done_ns)) = self.work.take_if(|(_, done_ns)| *done_ns <= now_ns) {
                self.written
                    .extend(encode_item(case.format, frame::ANSWER_KIND, item).repeat((case.copies)(item)));
                free_ns = done_ns;
            }
            if self.work.is_some() {
                return None;
            }
            let Some((item, length)) = decode_first_item(case.format, self.pipe.front()) else {
                return self.is_closed.then_some(0);
            };
            self.pipe.take(length);
            if case.poison.contains(&item) {
                return Some(139);
            }
            self.work = Some((item, free_ns + (case.item_ns)(item)));
        }
    }
}

#[derive(Default)]
struct ItemScenarioResult {
    /// The numbers in the output; with frames, those of failed items too.
    output: Vec<u64>,
    notices: Vec<ItemDispatcherNotice>,
    log: Vec<u8>,
    first_output_ns: Option<u64>,
    took_ns: u64,
    /// The most answers that waited for an earlier one.
    held_max: u64,
}

fn simulate(case: &ItemScenario, seed: u64) -> ItemScenarioResult {
    let ItemScenario { format, is_unordered, held_bytes_max, .. } = *case;
    let mut dispatcher =
        ItemDispatcher::new(ItemDispatcherSettings { format, is_unordered, is_logged: true, held_bytes_max });
    let (mut random, mut out, mut result) =
        (LcgRng(seed), dispatcher::ItemDispatcherActions::default(), ItemScenarioResult::default());
    let (mut input, mut nodes) = (ItemInputParser::new(format), BTreeMap::new());
    let all: Vec<u8> = (0..case.items).flat_map(|item| encode_item(format, frame::ITEM_KIND, item)).collect();
    let mut reads = all.chunks(1000);
    for now_ns in (1..1_000_000).map(|tick| tick * TICK_NS) {
        while dispatcher.needs_input() {
            match input.next_chunk(u64::MAX).unwrap() {
                Some(piece) => dispatcher.step(dispatcher::ItemDispatcherEvent::Input(piece), &mut out),
                None => input.push(reads.next().unwrap_or_default()),
            }
        }
        for id in 0..case.nodes {
            if random.below(case.kills * 20) == 0 && nodes.remove(&id).is_some() {
                dispatcher.step(dispatcher::ItemDispatcherEvent::NodeLost(id), &mut out);
            }
            let node = nodes.entry(id).or_insert_with(|| {
                dispatcher.step(dispatcher::ItemDispatcherEvent::NodeConnected(id, "n"), &mut out);
                FakeItemNode::new(case, id, now_ns)
            });
            let sent = out.to_nodes.remove(&id).unwrap_or_default();
            assert!(node.has_spoken || sent.is_empty());
            node.tick(case, now_ns, &mut random);
            sent.chunks(777).for_each(|it| {
                node.node_dispatcher.step(
                    now_ns,
                    node_dispatcher::NodeDispatcherEvent::FromDispatcher(it),
                    &mut node.out,
                )
            });
            node.node_dispatcher.step(now_ns, node_dispatcher::NodeDispatcherEvent::Dispatch, &mut node.out);
            node.has_spoken |= !node.out.to_dispatcher.is_empty();
            let sent_bytes = std::mem::take(&mut node.out.to_dispatcher);
            sent_bytes
                .chunks(555)
                .for_each(|it| dispatcher.step(dispatcher::ItemDispatcherEvent::FromNode(id, it), &mut out));
        }
        dispatcher.step(dispatcher::ItemDispatcherEvent::Dispatch, &mut out);
        let output = std::mem::take(&mut out.output);
        let written = output.len() + out.log.len();
        result.log.append(&mut out.log);
        dispatcher.step(dispatcher::ItemDispatcherEvent::Written(written), &mut out);
        let mut rest = &output[..];
        while let Some((number, length)) = decode_first_item(format, rest) {
            result.first_output_ns.get_or_insert(now_ns);
            result.output.push(number);
            rest = &rest[length..];
        }
        result.held_max =
            result.held_max.max(dispatcher.counts().answered.saturating_sub(result.output.len() as u64));
        result.notices.extend(
            out.notices
                .drain(..)
                .filter(|notices| !matches!(notices, ItemDispatcherNotice::WorkerDied { .. })),
        );
        if matches!(
            result.notices.last(),
            Some(ItemDispatcherNotice::Finished { .. } | ItemDispatcherNotice::Fault { .. })
        ) {
            return ItemScenarioResult { took_ns: now_ns, ..result };
        }
    }
    panic!("seed {seed}: it hangs at {:?}", dispatcher.counts());
}

fn set_aside(result: &ItemScenarioResult) -> Vec<u64> {
    let item = |notices: &ItemDispatcherNotice| {
        if let ItemDispatcherNotice::SetAside { item, .. } = notices { Some(*item) } else { None }
    };
    let mut items: Vec<u64> = result.notices.iter().filter_map(item).collect();
    items.sort_unstable();
    items
}

fn record_headers(mut log: &[u8]) -> Vec<AnswerRecordHeader> {
    let mut record_headers = Vec::new();
    while let Some((head, rest)) = log.split_first_chunk() {
        let head = AnswerRecordHeader::parse(head).unwrap();
        let (answers, rest) = rest.split_at(head.bytes as usize);
        assert!(head.is_intact(answers));
        record_headers.push(head);
        log = rest;
    }
    record_headers
}

#[test]
fn each_item_is_answered_once_or_set_aside_despite_failures() {
    for seed in 0..300 {
        let mut random = LcgRng(seed);
        let format = ItemFormat::from_framed(random.below(3) == 0);
        let items = random.below(1500);
        let mut poison: Vec<u64> = (0..random.below(3)).map(|_| random.below(1500)).collect();
        poison.retain(|item| *item < items);
        poison.sort_unstable();
        poison.dedup();
        let case = ItemScenario {
            format,
            is_unordered: random.below(2) == 0,
            items,
            nodes: 1 + random.below(3) as u32,
            workers: 1 + random.below(3) as u32,
            item_ns: |item| if item % 400 == 7 { 3_000_000 } else { 20_000 },
            buffer_bytes: [0, 300, usize::MAX][random.below(3) as usize],
            poison,
            kills: [600, 1 << 40][random.below(2) as usize],
            held_bytes_max: [500, 1 << 20][random.below(2) as usize],
            ..BASE_SCENARIO
        };
        let mut result = simulate(&case, seed);
        assert_eq!(set_aside(&result), case.poison, "seed {seed}");
        let status = if case.poison.is_empty() { 0 } else { 139 };
        assert_eq!(result.notices.last(), Some(&ItemDispatcherNotice::Finished { status }), "seed {seed}");
        if case.is_unordered {
            result.output.sort_unstable();
        }
        let is_written = |item: &u64| format == ItemFormat::Frames || !case.poison.contains(item);
        assert!(result.output.iter().copied().eq((0..items).filter(is_written)), "seed {seed}");
        let mut index = AnswerLogIndex::default();
        let logged: u64 =
            record_headers(&result.log).iter().inspect(|head| index.add(head, 0)).map(|it| it.count).sum();
        assert_eq!([logged, index.count()], [items - case.poison.len() as u64; 2], "seed {seed}");
    }
}

#[test]
fn slow_items_are_dispatched_singly_even_to_buffering_workers() {
    for buffer_bytes in [0, 4096] {
        let case = ItemScenario { items: 8, item_ns: |_| 200_000_000, buffer_bytes, ..BASE_SCENARIO };
        let took_ns = simulate(&case, 1).took_ns;
        assert!(took_ns < 450_000_000, "{took_ns} with a buffer of {buffer_bytes}");
    }
}

#[test]
fn buffering_worker_is_forced_to_flush_slow_answers() {
    let case = ItemScenario {
        items: 30,
        nodes: 1,
        workers: 1,
        item_ns: |_| 200_000_000,
        buffer_bytes: 4096,
        ..BASE_SCENARIO
    };
    let result = simulate(&case, 1);
    assert!(result.first_output_ns.unwrap() < 2_500_000_000 && result.took_ns < 6_500_000_000);
}

#[test]
fn node_returns_items_queued_behind_slow_one() {
    // The slow items are too far apart for one worker's window, but not for its node's queue.
    let item_ns = |item| if [1000, 1006].contains(&item) { 2_000_000_000 } else { 1_000_000 };
    let took_ns = simulate(&ItemScenario { items: 1100, workers: 1, item_ns, ..BASE_SCENARIO }, 1).took_ns;
    assert!(took_ns < 3_000_000_000, "{took_ns}");
}

#[test]
fn quick_items_keep_workers_busy_in_few_messages() {
    for buffer_bytes in [0, 4096] {
        let case = ItemScenario { items: 100_000, item_ns: |_| 4000, buffer_bytes, ..BASE_SCENARIO };
        let result = simulate(&case, 1);
        assert!(result.took_ns < 125_000_000, "{} with a buffer of {buffer_bytes}", result.took_ns);
        assert!(record_headers(&result.log).len() < 10_000);
    }
}

#[test]
fn answers_behind_a_slow_item_take_bounded_memory() {
    let item_ns = |item| if item == 0 { 500_000_000 } else { 10_000 };
    let case = ItemScenario { items: 30_000, item_ns, held_bytes_max: 10_000, ..BASE_SCENARIO };
    let result = simulate(&case, 1);
    assert_eq!(result.output.len(), 30_000);
    // Each of the four workers may deliver 25 ms of held lines at once, which are 2,500.
    assert!(result.held_max < 5000 + 4 * 2500, "{}", result.held_max);
}

#[test]
fn wrong_answer_count_stops_job() {
    let fault = |format, copies| match simulate(
        &ItemScenario { format, copies, nodes: 1, workers: 1, ..BASE_SCENARIO },
        1,
    )
    .notices
    .pop()
    {
        Some(ItemDispatcherNotice::Fault { text, voids_log, .. }) => (text, voids_log),
        other => panic!("{other:?}"),
    };
    let (text, voids_log) = fault(ItemFormat::Lines, |item| usize::from(item != 500));
    assert!(text.contains("too few answers: 1999 for 2000 items") && voids_log, "{text}");
    let (text, voids_log) = fault(ItemFormat::Lines, |item| 1 + usize::from(item == 500));
    assert!(text.contains("too many answers") && voids_log, "{text}");
    let (text, voids_log) = fault(ItemFormat::Frames, |item| usize::from(item != 500));
    assert!(text.contains("too few answers: 1999 for 2000 items") && !voids_log, "{text}");
    let (text, voids_log) = fault(ItemFormat::Frames, |item| 1 + usize::from(item == 500));
    assert!(text.contains("answered item 500 twice") && !voids_log, "{text}");
}

#[test]
fn missing_line_shifts_no_answer_although_workers_are_killed() {
    for seed in 0..60 {
        let buffer_bytes = [0, 300][seed as usize % 2];
        let copies = |item| usize::from(item != 500);
        let result = simulate(&ItemScenario { copies, buffer_bytes, kills: 20, ..BASE_SCENARIO }, seed);
        assert!(result.output.is_sorted_by(|earlier, later| earlier < later), "seed {seed}");
        let has_succeeded = result.notices.contains(&ItemDispatcherNotice::Finished { status: 0 });
        assert!(!has_succeeded, "seed {seed}");
    }
}

#[test]
fn worker_crashing_on_every_item_stops_job() {
    let result = simulate(&ItemScenario { poison: (0..2000).collect(), ..BASE_SCENARIO }, 1);
    assert!(matches!(result.notices.last(), Some(ItemDispatcherNotice::Fault { status: 139, .. })));
    assert_eq!(set_aside(&result).len(), 10);
}

#[test]
fn malformed_item_input_is_rejected() {
    let first_error = |format, bytes: &[u8]| {
        let mut input = ItemInputParser::new(format);
        [bytes, &[]].into_iter().for_each(|bytes| input.push(bytes));
        loop {
            match input.next_chunk(u64::MAX) {
                Ok(Some(ItemInputChunk::End)) => return None,
                Ok(_) => {}
                Err(error) => return Some(error),
            }
        }
    };
    let of = |kind, number| encode_item(ItemFormat::Frames, kind, number);
    let item = of(frame::ITEM_KIND, 0);
    for (bytes, wanted) in [
        ([&of(frame::OPEN_KIND, 0)[..], &item, &of(frame::NOTE_KIND, 1)].concat(), None),
        (item.repeat(2), Some(ItemProtocolError::Number { found: 0, wanted: 1 })),
        (item[..5].to_vec(), Some(ItemProtocolError::Truncated)),
        (of(frame::NOTE_KIND, 1), Some(ItemProtocolError::Kind(frame::NOTE_KIND))),
        ([&item[..], &of(frame::OPEN_KIND, 0)].concat(), Some(ItemProtocolError::Kind(frame::OPEN_KIND))),
        (b"some text, not frames\n".to_vec(), Some(ItemProtocolError::LongFrame(0x656d_6f73))),
    ] {
        assert_eq!(first_error(ItemFormat::Frames, &bytes), wanted);
    }
    assert_eq!(first_error(ItemFormat::Lines, &vec![b'x'; ITEM_BYTES_MAX]), None);
    assert_eq!(
        first_error(ItemFormat::Lines, &vec![b'x'; ITEM_BYTES_MAX + 1]),
        Some(ItemProtocolError::LongLine)
    );
}

#[test]
fn answer_log_encoding_is_stable() {
    let mut bytes = log::segment_header([7; 16]);
    log::append_record(&mut bytes, &ItemBatch::new(ItemFormat::Lines, 5, 2, b"a\nb\n"), b"A\nB\n");
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let (header, head) =
        ("64636974656d7331", "fd8a5cc90400000005000000000000000200000000000000def96152f1433429");
    assert_eq!(hex, format!("{header}{}{head}410a420a", "07".repeat(16)));
}

#[test]
fn log_index_keeps_first_answer_of_item() {
    let mut index = AnswerLogIndex::default();
    for (first, count, segment) in [(2, 2, 0), (6, 1, 0), (0, 2, 0), (3, 2, 1), (5, 1, 1)] {
        let (mut record, lines) = (Vec::new(), b"\n".repeat(count));
        log::append_record(
            &mut record,
            &ItemBatch::new(ItemFormat::Lines, first, count as u64, &lines),
            &lines,
        );
        index.add(&record_headers(&record)[0], segment);
    }
    let (first, second) = (AnswerLogLookup::Segment(0), AnswerLogLookup::Segment(1));
    let wanted =
        [first, AnswerLogLookup::MissingUntil(Some(5)), second, first, AnswerLogLookup::MissingUntil(None)];
    assert_eq!(([3, 4, 5, 6, 7].map(|item| index.find(item)), index.count()), (wanted, 6));
}
