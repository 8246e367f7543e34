//! Simulates the dispatcher, nodes and workers in virtual time, with seeded faults.

use crate::dealer::{self, Dealer, End, Fate, Order};
use crate::frame::{self, Buffer, Frame, Malformed};
use crate::hub::{self, Hub, Settings, Told};
use crate::input::{Input, Piece};
use crate::log::{self, Head, Index, Place};
use crate::run::Run;
use crate::{Format, ITEM_BYTES_MAX};
use std::collections::BTreeMap;

const TICK_NS: u64 = 200_000;

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}

#[derive(Clone)]
struct Case {
    format: Format,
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

const PLAIN: Case = Case {
    format: Format::Lines,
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

fn unit(format: Format, kind: u8, number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    match format {
        Format::Lines => bytes.extend(format!("{number}\n").bytes()),
        Format::Frames => frame::put(&mut bytes, kind, number, number.to_string().as_bytes()),
    }
    bytes
}

/// The number in the first line or frame, and its length.
fn first_unit(format: Format, bytes: &[u8]) -> Option<(u64, usize)> {
    match format {
        Format::Frames => Frame::front(bytes, ITEM_BYTES_MAX).unwrap().map(|it| (it.number, it.size())),
        Format::Lines => {
            let end = bytes.iter().position(|byte| *byte == b'\n')?;
            Some((str::from_utf8(&bytes[..end]).unwrap().parse().unwrap(), end + 1))
        }
    }
}

#[derive(Default)]
struct Process {
    pipe: Buffer,
    is_closed: bool,
    /// The item being processed, and when it is finished.
    work: Option<(u64, u64)>,
    written: Vec<u8>,
    looked_ns: u64,
}

struct Node {
    dealer: Dealer,
    out: dealer::Actions,
    processes: BTreeMap<u32, Process>,
    has_spoken: bool,
}

impl Node {
    fn new(case: &Case, id: u32, now_ns: u64) -> Self {
        let (mut dealer, mut out) = (Dealer::new(case.format, 3), dealer::Actions::default());
        let workers = id * case.workers..(id + 1) * case.workers;
        workers.for_each(|worker| dealer.step(now_ns, dealer::Event::Joined(worker), &mut out));
        Self { dealer, out, processes: BTreeMap::new(), has_spoken: false }
    }

    fn tick(&mut self, case: &Case, now_ns: u64, random: &mut Random) {
        for (id, order) in self.out.orders.drain(..) {
            match order {
                Order::Start => assert!(self.processes.insert(id, Process::default()).is_none()),
                Order::Items(run) => {
                    let process = self.processes.get_mut(&id).unwrap();
                    assert!(!process.is_closed);
                    process.pipe.push(run.bytes());
                }
                Order::Close => self.processes.get_mut(&id).unwrap().is_closed = true,
                Order::Note(_) | Order::Release => {}
            }
        }
        for (id, mut process) in std::mem::take(&mut self.processes) {
            let status = process.run(case, now_ns).or((random.below(case.kills) == 0).then_some(137));
            let mut step = |event| self.dealer.step(now_ns, event, &mut self.out);
            let flushes = status == Some(0) || process.written.len() > case.buffer_bytes;
            let written = if flushes { std::mem::take(&mut process.written) } else { Vec::new() };
            written.chunks(1 + random.below(500) as usize).for_each(|it| step(dealer::Event::Output(id, it)));
            let unread_bytes = process.pipe.front().len() as u64;
            if let Some(status) = status {
                let end = End {
                    status,
                    is_signal: status != 0,
                    rank: Fate::Lives,
                    text: status.to_string(),
                    unread_bytes,
                };
                step(dealer::Event::Ended(id, end));
                continue;
            }
            if let Some(watch) = self.dealer.watch(id, process.looked_ns).filter(|it| it.due_ns <= now_ns) {
                let looked_ns = std::mem::replace(&mut process.looked_ns, now_ns);
                if unread_bytes == 0 && (watch.is_eager || process.work.is_none()) {
                    self.dealer.step(now_ns, dealer::Event::Drained { worker: id, looked_ns }, &mut self.out);
                }
            }
            self.processes.insert(id, process);
        }
    }
}

impl Process {
    /// Runs the process for one tick. Returns its status if it ends.
    fn run(&mut self, case: &Case, now_ns: u64) -> Option<u8> {
        let mut free_ns = now_ns - TICK_NS;
        loop {
            if let Some((item, done_ns)) = self.work.take_if(|(_, done_ns)| *done_ns <= now_ns) {
                self.written.extend(unit(case.format, frame::ANSWER, item).repeat((case.copies)(item)));
                free_ns = done_ns;
            }
            if self.work.is_some() {
                return None;
            }
            let Some((item, length)) = first_unit(case.format, self.pipe.front()) else {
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
struct Seen {
    /// The numbers in the output; with frames, those of failed items too.
    output: Vec<u64>,
    told: Vec<Told>,
    log: Vec<u8>,
    first_output_ns: Option<u64>,
    took_ns: u64,
    /// The most answers that waited for an earlier one.
    held_max: u64,
}

fn simulate(case: &Case, seed: u64) -> Seen {
    let Case { format, is_unordered, held_bytes_max, .. } = *case;
    let mut hub = Hub::new(Settings { format, is_unordered, is_logged: true, held_bytes_max });
    let (mut random, mut out, mut seen) = (Random(seed), hub::Actions::default(), Seen::default());
    let (mut input, mut nodes) = (Input::new(format), BTreeMap::new());
    let all: Vec<u8> = (0..case.items).flat_map(|item| unit(format, frame::ITEM, item)).collect();
    let mut reads = all.chunks(1000);
    for now_ns in (1..1_000_000).map(|tick| tick * TICK_NS) {
        while hub.wants_input() {
            match input.cut(u64::MAX).unwrap() {
                Some(piece) => hub.step(hub::Event::Input(piece), &mut out),
                None => input.push(reads.next().unwrap_or_default()),
            }
        }
        for id in 0..case.nodes {
            if random.below(case.kills * 20) == 0 && nodes.remove(&id).is_some() {
                hub.step(hub::Event::Lost(id), &mut out);
            }
            let node = nodes.entry(id).or_insert_with(|| {
                hub.step(hub::Event::Linked(id, "n"), &mut out);
                Node::new(case, id, now_ns)
            });
            let sent = out.to_nodes.remove(&id).unwrap_or_default();
            assert!(node.has_spoken || sent.is_empty());
            node.tick(case, now_ns, &mut random);
            sent.chunks(777).for_each(|it| node.dealer.step(now_ns, dealer::Event::Hub(it), &mut node.out));
            node.dealer.step(now_ns, dealer::Event::Turn, &mut node.out);
            node.has_spoken |= !node.out.to_hub.is_empty();
            let said = std::mem::take(&mut node.out.to_hub);
            said.chunks(555).for_each(|it| hub.step(hub::Event::Node(id, it), &mut out));
        }
        hub.step(hub::Event::Turn, &mut out);
        let output = std::mem::take(&mut out.output);
        let written = output.len() + out.log.len();
        seen.log.append(&mut out.log);
        hub.step(hub::Event::Written(written), &mut out);
        let mut rest = &output[..];
        while let Some((number, length)) = first_unit(format, rest) {
            seen.first_output_ns.get_or_insert(now_ns);
            seen.output.push(number);
            rest = &rest[length..];
        }
        seen.held_max = seen.held_max.max(hub.counts().answered.saturating_sub(seen.output.len() as u64));
        seen.told.extend(out.told.drain(..).filter(|told| !matches!(told, Told::Died { .. })));
        if matches!(seen.told.last(), Some(Told::Finished { .. } | Told::Fault { .. })) {
            return Seen { took_ns: now_ns, ..seen };
        }
    }
    panic!("seed {seed}: it hangs at {:?}", hub.counts());
}

fn set_aside(seen: &Seen) -> Vec<u64> {
    let item = |told: &Told| if let Told::SetAside { item, .. } = told { Some(*item) } else { None };
    let mut items: Vec<u64> = seen.told.iter().filter_map(item).collect();
    items.sort_unstable();
    items
}

fn heads(mut log: &[u8]) -> Vec<Head> {
    let mut heads = Vec::new();
    while let Some((head, rest)) = log.split_first_chunk() {
        let head = Head::read(head).unwrap();
        let (answers, rest) = rest.split_at(head.bytes as usize);
        assert!(head.verifies(answers));
        heads.push(head);
        log = rest;
    }
    heads
}

#[test]
fn each_item_is_answered_once_or_set_aside_whatever_dies() {
    for seed in 0..300 {
        let mut random = Random(seed);
        let format = Format::of(random.below(3) == 0);
        let items = random.below(1500);
        let mut poison: Vec<u64> = (0..random.below(3)).map(|_| random.below(1500)).collect();
        poison.retain(|item| *item < items);
        poison.sort_unstable();
        poison.dedup();
        let case = Case {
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
            ..PLAIN
        };
        let mut seen = simulate(&case, seed);
        assert_eq!(set_aside(&seen), case.poison, "seed {seed}");
        let status = if case.poison.is_empty() { 0 } else { 139 };
        assert_eq!(seen.told.last(), Some(&Told::Finished { status }), "seed {seed}");
        if case.is_unordered {
            seen.output.sort_unstable();
        }
        let is_written = |item: &u64| format == Format::Frames || !case.poison.contains(item);
        assert!(seen.output.iter().copied().eq((0..items).filter(is_written)), "seed {seed}");
        let mut index = Index::default();
        let logged: u64 = heads(&seen.log).iter().inspect(|head| index.add(head, 0)).map(|it| it.count).sum();
        assert_eq!([logged, index.count()], [items - case.poison.len() as u64; 2], "seed {seed}");
    }
}

#[test]
fn slow_items_are_dealt_one_at_a_time_also_to_filters_that_buffer() {
    for buffer_bytes in [0, 4096] {
        let case = Case { items: 8, item_ns: |_| 200_000_000, buffer_bytes, ..PLAIN };
        let took_ns = simulate(&case, 1).took_ns;
        assert!(took_ns < 450_000_000, "{took_ns} with a buffer of {buffer_bytes}");
    }
}

#[test]
fn a_filter_that_buffers_slow_answers_is_made_to_write_them() {
    let case =
        Case { items: 30, nodes: 1, workers: 1, item_ns: |_| 200_000_000, buffer_bytes: 4096, ..PLAIN };
    let seen = simulate(&case, 1);
    assert!(seen.first_output_ns.unwrap() < 2_500_000_000 && seen.took_ns < 6_500_000_000);
}

#[test]
fn a_node_gives_back_the_items_that_wait_behind_a_slow_one() {
    // The slow items are too far apart for one worker's window, but not for its node's queue.
    let item_ns = |item| if [1000, 1006].contains(&item) { 2_000_000_000 } else { 1_000_000 };
    let took_ns = simulate(&Case { items: 1100, workers: 1, item_ns, ..PLAIN }, 1).took_ns;
    assert!(took_ns < 3_000_000_000, "{took_ns}");
}

#[test]
fn quick_items_keep_workers_busy_in_few_messages() {
    for buffer_bytes in [0, 4096] {
        let case = Case { items: 100_000, item_ns: |_| 4000, buffer_bytes, ..PLAIN };
        let seen = simulate(&case, 1);
        assert!(seen.took_ns < 125_000_000, "{} with a buffer of {buffer_bytes}", seen.took_ns);
        assert!(heads(&seen.log).len() < 10_000);
    }
}

#[test]
fn answers_behind_a_slow_item_take_bounded_memory() {
    let item_ns = |item| if item == 0 { 500_000_000 } else { 10_000 };
    let case = Case { items: 30_000, item_ns, held_bytes_max: 10_000, ..PLAIN };
    let seen = simulate(&case, 1);
    assert_eq!(seen.output.len(), 30_000);
    assert!(seen.held_max < 5000, "{}", seen.held_max);
}

#[test]
fn a_wrong_number_of_answers_is_a_fault() {
    let fault = |format, copies| match simulate(&Case { format, copies, nodes: 1, workers: 1, ..PLAIN }, 1)
        .told
        .pop()
    {
        Some(Told::Fault { text, voids_log, .. }) => (text, voids_log),
        other => panic!("{other:?}"),
    };
    let (text, voids_log) = fault(Format::Lines, |item| usize::from(item != 500));
    assert!(text.contains("too few answers: 1999 for 2000 items") && voids_log, "{text}");
    let (text, voids_log) = fault(Format::Lines, |item| 1 + usize::from(item == 500));
    assert!(text.contains("too many answers") && voids_log, "{text}");
    let (text, voids_log) = fault(Format::Frames, |item| usize::from(item != 500));
    assert!(text.contains("too few answers: 1999 for 2000 items") && !voids_log, "{text}");
    let (text, voids_log) = fault(Format::Frames, |item| 1 + usize::from(item == 500));
    assert!(text.contains("answered item 500 twice") && !voids_log, "{text}");
}

#[test]
fn a_worker_that_dies_of_everything_stops_the_job() {
    let seen = simulate(&Case { poison: (0..2000).collect(), ..PLAIN }, 1);
    assert!(matches!(seen.told.last(), Some(Told::Fault { status: 139, .. })));
    assert_eq!(set_aside(&seen).len(), 10);
}

#[test]
fn input_is_refused_where_it_breaks_the_protocol() {
    let first_error = |format, bytes: &[u8]| {
        let mut input = Input::new(format);
        [bytes, &[]].into_iter().for_each(|bytes| input.push(bytes));
        loop {
            match input.cut(u64::MAX) {
                Ok(Some(Piece::End)) => return None,
                Ok(_) => {}
                Err(error) => return Some(error),
            }
        }
    };
    let of = |kind, number| unit(Format::Frames, kind, number);
    let item = of(frame::ITEM, 0);
    for (bytes, wanted) in [
        ([&of(frame::OPEN, 0)[..], &item, &of(frame::NOTE, 1)].concat(), None),
        (item.repeat(2), Some(Malformed::Number { found: 0, wanted: 1 })),
        (item[..5].to_vec(), Some(Malformed::Cut)),
        (of(frame::NOTE, 1), Some(Malformed::Kind(frame::NOTE))),
        ([&item[..], &of(frame::OPEN, 0)].concat(), Some(Malformed::Kind(frame::OPEN))),
        (b"some text, not frames\n".to_vec(), Some(Malformed::LongFrame(0x656d_6f73))),
    ] {
        assert_eq!(first_error(Format::Frames, &bytes), wanted);
    }
    assert_eq!(first_error(Format::Lines, &vec![b'x'; ITEM_BYTES_MAX]), None);
    assert_eq!(first_error(Format::Lines, &vec![b'x'; ITEM_BYTES_MAX + 1]), Some(Malformed::LongLine));
}

#[test]
fn the_bytes_of_the_log_are_these() {
    let mut bytes = log::header([7; 16]);
    log::put(&mut bytes, &Run::new(Format::Lines, 5, 2, b"a\nb\n"), b"A\nB\n");
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let (header, head) =
        ("64636974656d7331", "fd8a5cc90400000005000000000000000200000000000000def96152f1433429");
    assert_eq!(hex, format!("{header}{}{head}410a420a", "07".repeat(16)));
}

#[test]
fn the_first_answer_in_the_log_counts() {
    let mut index = Index::default();
    for (first, count, segment) in [(2, 2, 0), (6, 1, 0), (0, 2, 0), (3, 2, 1), (5, 1, 1)] {
        let (mut record, lines) = (Vec::new(), b"\n".repeat(count));
        log::put(&mut record, &Run::new(Format::Lines, first, count as u64, &lines), &lines);
        index.add(&heads(&record)[0], segment);
    }
    let (first, second) = (Place::Segment(0), Place::Segment(1));
    let wanted = [first, Place::MissingUntil(Some(5)), second, first, Place::MissingUntil(None)];
    assert_eq!(([3, 4, 5, 6, 7].map(|item| index.find(item)), index.count()), (wanted, 6));
}
