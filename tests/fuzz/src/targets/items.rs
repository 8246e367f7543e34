//! Fuzz targets for items: the streams from a caller, a worker, the dispatcher and a node dispatcher, and the answer
//! log.

use dc_items::Format;
use dc_items::dealer::{self, Dealer, End, Fate};
use dc_items::frame::{self, put};
use dc_items::hub::{self, Hub, Settings};
use dc_items::input::{Input, Piece};
use dc_items::log::{self, HEAD_BYTES, Head, Index, Place};

const ITEMS: u64 = 4;

fn units(format: Format, kind: u8) -> Vec<u8> {
    let mut bytes = Vec::new();
    for number in 0..ITEMS {
        match format {
            Format::Lines => bytes.extend(format!("{number}\n").bytes()),
            Format::Frames => put(&mut bytes, kind, number, b"xy"),
        }
    }
    bytes
}

/// Returns the bytes of all items, and whether the input ended cleanly.
fn cut(format: Format, bytes: &[u8], read_bytes: usize) -> (Vec<u8>, bool) {
    let (mut input, mut reads, mut items) = (Input::new(format), bytes.chunks(read_bytes), Vec::new());
    loop {
        match input.cut(3) {
            Ok(None) => input.push(reads.next().unwrap_or_default()),
            Ok(Some(Piece::Items(run))) => items.extend_from_slice(run.bytes()),
            Ok(Some(Piece::End)) => return (items, true),
            Ok(Some(_)) => {}
            Err(_) => return (items, false),
        }
    }
}

/// A dispatcher with a few items, and a node that has one item on each of its workers.
struct Job {
    hub: Hub,
    of_hub: hub::Actions,
    dealer: Dealer,
    of_dealer: dealer::Actions,
}

impl Job {
    fn new(format: Format) -> Self {
        let settings = Settings { format, is_unordered: false, is_logged: true, held_bytes_max: 1 << 20 };
        let (hub, dealer) = (Hub::new(settings), Dealer::new(format, 1));
        let mut job = Self { hub, dealer, of_hub: Default::default(), of_dealer: Default::default() };
        let mut input = Input::new(format);
        input.push(&units(format, frame::ITEM));
        job.hub.step(hub::Event::Input(input.cut(ITEMS).unwrap().unwrap()), &mut job.of_hub);
        job.hub.step(hub::Event::Linked(0, "n"), &mut job.of_hub);
        (0..ITEMS as u32).for_each(|worker| job.tell_dealer(dealer::Event::Joined(worker)));
        job.exchange();
        job
    }

    fn tell_dealer(&mut self, event: dealer::Event<'_>) {
        self.dealer.step(0, event, &mut self.of_dealer);
    }

    fn exchange(&mut self) {
        self.tell_dealer(dealer::Event::Turn);
        self.hub.step(hub::Event::Node(0, &std::mem::take(&mut self.of_dealer.to_hub)), &mut self.of_hub);
        self.hub.step(hub::Event::Turn, &mut self.of_hub);
        let sent = self.of_hub.to_nodes.remove(&0).unwrap_or_default();
        self.tell_dealer(dealer::Event::Hub(&sent));
        self.tell_dealer(dealer::Event::Turn);
    }

    fn check(&self) {
        let counts = self.hub.counts();
        assert!(counts.answered + counts.set_aside <= ITEMS);
        assert_eq!(index(&self.of_hub.log).count(), counts.answered);
    }
}

pub fn frames(data: &[u8]) {
    for format in [Format::Lines, Format::Frames] {
        let whole = cut(format, data, data.len().max(1));
        assert_eq!(whole, cut(format, data, 7), "the size of reads matters");
        assert!(whole.0.len() <= data.len() + 1 && (format == Format::Frames || whole.0.starts_with(data)));

        let mut job = Job::new(format);
        data.chunks(9).for_each(|bytes| job.tell_dealer(dealer::Event::Output(0, bytes)));
        let status = data.len() as u8 % 2;
        let end =
            End { status, is_signal: false, rank: Fate::Lives, text: "end".to_owned(), unread_bytes: 0 };
        job.tell_dealer(dealer::Event::Ended(0, end));
        job.exchange();
        assert!(job.hub.counts().answered <= 1, "a worker answers only its own items");
        job.check();

        let mut job = Job::new(format);
        job.hub.step(hub::Event::Node(0, data), &mut job.of_hub);
        job.hub.step(hub::Event::Turn, &mut job.of_hub);
        job.check();

        let mut job = Job::new(format);
        job.tell_dealer(dealer::Event::Hub(data));
        job.exchange();
        job.check();
    }
}

fn answered(format: Format) -> Job {
    let mut job = Job::new(format);
    let answers = units(format, frame::ANSWER);
    for (worker, answer) in (0..).zip(answers.chunks(answers.len() / ITEMS as usize)) {
        job.tell_dealer(dealer::Event::Output(worker, answer));
    }
    job
}

pub fn streams() -> Vec<Vec<u8>> {
    let mut caller = Vec::new();
    put(&mut caller, frame::OPEN, 0, b"");
    put(&mut caller, frame::NOTE, 1, b"note");
    let of_format = |format| {
        let mut of_hub = Vec::new();
        // The kind of a run of items.
        put(&mut of_hub, 0x80, 0, &units(format, frame::ITEM));
        [units(format, frame::ITEM), units(format, frame::ANSWER), answered(format).of_dealer.to_hub, of_hub]
    };
    [Format::Lines, Format::Frames].into_iter().flat_map(of_format).chain([caller]).collect()
}

/// Indexes every record regardless of its checksum, which a mutation would never get past.
fn index(mut bytes: &[u8]) -> Index {
    let mut index = Index::default();
    while let Some((head, rest)) = bytes.split_first_chunk::<HEAD_BYTES>()
        && let Some(head) = Head::read(head)
        && let Some((answers, rest)) = rest.split_at_checked(head.bytes as usize)
    {
        let (before, segment) = (index.count(), usize::from(head.verifies(answers)));
        index.add(&head, segment);
        if index.count() > before {
            let ends = [head.first, head.first + head.count - 1];
            assert_eq!(ends.map(|item| index.find(item)), [Place::Segment(segment); 2]);
        }
        bytes = rest;
    }
    index
}

pub fn log(data: &[u8]) {
    let index = index(data.get(log::HEADER_BYTES..).unwrap_or_default());
    assert!(index.count() <= data.len() as u64);
    if let Place::MissingUntil(Some(until)) = index.find(0) {
        assert!(until > 0 && matches!(index.find(until), Place::Segment(_)));
    }
}

pub fn logs() -> Vec<Vec<u8>> {
    let of_format = |format| {
        let mut job = answered(format);
        job.exchange();
        assert_eq!(job.hub.counts().answered, ITEMS);
        [log::header([7; 16]), job.of_hub.log].concat()
    };
    [Format::Lines, Format::Frames].map(of_format).to_vec()
}
