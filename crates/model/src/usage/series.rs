//! Usage over time, in a bounded number of equal intervals. When they run out, neighbours are joined.

use super::CurrentUsage;
use crate::codec::{BoundedList, ByteFormat, DecodeError};
use crate::layout;

pub const SERIES_POINTS_MAX: usize = 100;
const STEP_MS_MIN: u64 = 500;
/// How many values of [`CurrentUsage::to_array`] are rates. The others are amounts of memory.
const RATE_COUNT: usize = 4;

/// The values of one interval, in the order of [`CurrentUsage::to_array`]: the mean rates and the most memory.
type Point = [f32; 6];

#[derive(Clone, PartialEq, Default, Debug)]
pub struct UsageSeries {
    /// The start of the first interval, in ms since 1970.
    start_ms: u64,
    /// The length of an interval; 0 while the series is empty.
    step_ms: u64,
    /// The end of the last sample.
    end_ms: u64,
    points: Vec<Point>,
}

// No value is NaN.
impl Eq for UsageSeries {}

impl UsageSeries {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.points.is_empty()
    }

    #[must_use]
    pub fn step_ms(&self) -> u64 {
        self.step_ms
    }

    #[must_use]
    pub fn end_ms(&self) -> u64 {
        self.end_ms
    }

    /// The start of each interval in ms since 1970, with the mean rates and the most memory in it. An interval
    /// without a sample has `None`.
    pub fn points(&self) -> impl Iterator<Item = (u64, Option<CurrentUsage>)> + '_ {
        self.points.iter().enumerate().map(|(index, point)| {
            let start_ms = self.start_of(index);
            // Samples cover only a part of the last interval.
            let covered_ms = self.end_ms.saturating_sub(start_ms).clamp(1, self.step_ms);
            let scale = |at| if at < RATE_COUNT { self.step_ms as f64 / covered_ms as f64 } else { 1.0 };
            let values = std::array::from_fn(|at| (f64::from(point[at]) * scale(at)).round() as u64);
            (start_ms, (*point != Point::default()).then(|| CurrentUsage::from_array(values)))
        })
    }

    fn start_of(&self, index: usize) -> u64 {
        self.start_ms.saturating_add(self.step_ms.saturating_mul(index as u64))
    }

    fn index_at(&self, unix_ms: u64) -> usize {
        usize::try_from(unix_ms.saturating_sub(self.start_ms) / self.step_ms.max(1)).unwrap_or(usize::MAX)
    }

    /// Adds a sample that covers the time from `from_ms` to `until_ms`. Its rates add to those of other samples for
    /// that time. Its memory must be that of all processes at `until_ms`, and is interpolated from the
    /// previous sample's.
    pub fn add(&mut self, from_ms: u64, until_ms: u64, usage: CurrentUsage) {
        self.add_in_window(from_ms, until_ms, usage, u64::MAX);
    }

    /// Like [`Self::add`], but once intervals are `step_ms_max` long, the oldest are dropped.
    pub fn add_in_window(&mut self, from_ms: u64, until_ms: u64, usage: CurrentUsage, step_ms_max: u64) {
        if self.points.is_empty() {
            (self.start_ms, self.step_ms, self.end_ms) = (from_ms, STEP_MS_MIN, 0);
        }
        if until_ms <= from_ms.max(self.start_ms) {
            return;
        }
        while self.index_at(until_ms - 1) >= SERIES_POINTS_MAX && self.step_ms < step_ms_max {
            self.join_neighbours();
        }
        let dropped = self.index_at(until_ms - 1).saturating_sub(SERIES_POINTS_MAX - 1);
        self.start_ms = self.start_of(dropped);
        self.points.drain(..dropped.min(self.points.len()));
        let (last, values) = (self.index_at(until_ms - 1), usage.to_array());
        // A scheduler may have a hundred thousand series, so a list must not double.
        self.points.reserve_exact(
            (last + 1).next_multiple_of(SERIES_POINTS_MAX / 4).saturating_sub(self.points.len()),
        );
        self.points.resize(self.points.len().max(last + 1), Point::default());
        self.end_ms = self.end_ms.max(until_ms);
        let first = self.index_at(from_ms);
        let before = Some(self.points[self.index_at(from_ms.saturating_sub(1))]);
        let before = before.filter(|it| *it != Point::default());
        for index in first..=last {
            let end_ms = until_ms.min(self.start_of(index + 1));
            let share = (end_ms - from_ms.max(self.start_of(index))) as f32 / self.step_ms as f32;
            let remaining = (until_ms - end_ms) as f32 / (until_ms - from_ms) as f32;
            for (at, (sum, value)) in
                self.points[index].iter_mut().zip(values.map(|it| it as f32)).enumerate()
            {
                *sum = match at < RATE_COUNT {
                    true => *sum + value * share,
                    false => sum.max(value + before.map_or(0.0, |it| (it[at] - value) * remaining)),
                };
            }
        }
    }

    fn join_neighbours(&mut self) {
        let join = |pair: &[Point]| -> Point {
            std::array::from_fn(|at| {
                let values = pair.iter().map(|point| point[at]);
                if at < RATE_COUNT { values.map(|it| it / 2.0).sum() } else { values.fold(0.0, f32::max) }
            })
        };
        self.points = self.points.chunks(2).map(join).collect();
        self.step_ms = self.step_ms.saturating_mul(2);
    }

    /// The intervals that began before `unix_ms`, without one that is incomplete then and has later samples.
    #[must_use]
    pub fn until(&self, unix_ms: u64) -> Self {
        if unix_ms >= self.end_ms {
            return self.clone();
        }
        let count = self.index_at(unix_ms).min(self.points.len());
        Self { end_ms: self.start_of(count), points: self.points[..count].to_vec(), ..*self }
    }

    /// The intervals from that of `unix_ms` on. [`Self::replace_tail`] brings an older copy up to date with them.
    #[must_use]
    pub fn tail(&self, unix_ms: u64) -> Self {
        let first = self.index_at(unix_ms).min(self.points.len());
        Self { start_ms: self.start_of(first), points: self.points[first..].to_vec(), ..*self }
    }

    pub fn replace_tail(&mut self, tail: Self) {
        while !self.points.is_empty() && self.step_ms < tail.step_ms {
            self.join_neighbours();
        }
        let first = self.index_at(tail.start_ms);
        let fits =
            self.step_ms == tail.step_ms && first.saturating_add(tail.points.len()) <= SERIES_POINTS_MAX;
        if self.points.is_empty() || !fits {
            *self = tail;
            return;
        }
        self.points.resize(first, Point::default());
        self.points.extend(tail.points);
        self.end_ms = tail.end_ms;
    }
}

/// Layout of a point: a byte with a bit for each value that is not 0, and those values as f32.
struct PointLayout;
layout!(PointLayout: Point, 1,
|point, w| {
    w.u8(point.iter().enumerate().map(|(at, value)| u8::from(*value != 0.0) << at).sum());
    point.iter().filter(|value| **value != 0.0).for_each(|value| w.u32(value.to_bits()));
},
|r| {
    let (present, mut point) = (r.u8()?, Point::default());
    for (_, value) in point.iter_mut().enumerate().filter(|(at, _)| present >> at & 1 == 1) {
        *value = Some(f32::from_bits(r.u32()?)).filter(|it| *it > 0.0).ok_or(DecodeError::Invalid("usage"))?;
    }
    Ok(point)
});

type PointList = BoundedList<PointLayout, SERIES_POINTS_MAX>;

layout!([F: ByteFormat] F: UsageSeries, 4,
|series, w| {
    PointList::put(&series.points, w);
    if !series.is_empty() {
        [series.start_ms, series.step_ms, series.end_ms].into_iter().for_each(|ms| w.u64(ms));
    }
},
|r| {
    let points = PointList::get(r)?;
    if points.is_empty() {
        return Ok(UsageSeries::default());
    }
    let series = UsageSeries { start_ms: r.u64()?, step_ms: r.u64()?, end_ms: r.u64()?, points };
    Some(series).filter(|it| it.step_ms >= STEP_MS_MIN).ok_or(DecodeError::Invalid("interval of usage"))
});

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::ByteLayout;
    use crate::stored::StoredFormat;

    const START_MS: u64 = 1_800_000_000_000;

    fn load(cores_milli: u64, mem_bytes: u64) -> CurrentUsage {
        CurrentUsage { cores_milli, mem_bytes, ..CurrentUsage::default() }
    }

    fn cpu_ms(series: &UsageSeries) -> u64 {
        let covered = |start: u64| (series.end_ms - start).min(series.step_ms);
        series.points().filter_map(|(start, usage)| Some(usage?.cores_milli * covered(start) / 1000)).sum()
    }

    #[test]
    fn memory_is_drawn_at_the_time_of_its_sample() {
        let mut series = UsageSeries::default();
        for (from_ms, until_ms, mem_bytes) in [(1000, 1500, 100), (1500, 3500, 500)] {
            series.add(from_ms, until_ms, CurrentUsage { mem_bytes, ..CurrentUsage::default() });
        }
        let memory: Vec<_> = series.points().map(|(_, point)| point.unwrap().mem_bytes).collect();
        assert_eq!(memory, [100, 200, 300, 400, 500]);
    }

    #[test]
    fn thinning_keeps_cpu_time_and_peak_memory() {
        let (mut series, mut copy, mut saved_ms) = (UsageSeries::default(), UsageSeries::default(), 0);
        let (mut now, mut expected_ms, mut peak, mut random) = (START_MS, 0, 0, 7u64);
        for sample in 0..20_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let (ms, cores, bytes) = (250 + (random >> 52), random >> 30 & 63, 1 + (random >> 8 & 0xf_ffff));
            series.add(now, now + ms, load(cores * 1000, bytes));
            (now, expected_ms, peak) = (now + ms, expected_ms + ms * cores, peak.max(bytes));
            assert!(series.points.len() <= SERIES_POINTS_MAX);
            if sample % 37 == 0 {
                copy.replace_tail(series.tail(std::mem::replace(&mut saved_ms, now - 1)));
                assert_eq!(copy, series, "sample {sample}");
            }
        }
        assert!(series.points.len() >= SERIES_POINTS_MAX / 2);
        assert!(cpu_ms(&series).abs_diff(expected_ms) < expected_ms / 1000);
        assert_eq!(series.points().filter_map(|it| Some(it.1?.mem_bytes)).max(), Some(peak));
        assert_eq!(StoredFormat::from_bytes(&StoredFormat::to_bytes(&series)), Ok(series));
    }

    #[test]
    fn rates_of_nodes_add_up_and_a_pause_is_a_gap() {
        let mut series = UsageSeries::default();
        series.add(START_MS, START_MS + 500, load(1000, 5));
        series.add(START_MS, START_MS + 500, load(2000, 9));
        series.add(START_MS + 1000, START_MS + 1100, load(4000, 7));
        let values = |series: &UsageSeries| series.points().map(|it| it.1).collect::<Vec<_>>();
        assert_eq!(values(&series), [Some(load(3000, 9)), None, Some(load(4000, 7))]);
        assert_eq!(values(&series.until(START_MS + 700)), [Some(load(3000, 9))]);
    }

    #[test]
    fn window_drops_old_intervals_and_survives_a_wrong_clock() {
        let mut series = UsageSeries::default();
        for second in 0..1000 {
            series.add_in_window(
                START_MS + second * 1000,
                START_MS + second * 1000 + 1000,
                load(1000, 1),
                2000,
            );
        }
        assert_eq!((series.step_ms, series.start_ms), (2000, START_MS + 800_000));
        series.add(5, 10, load(1000, 1));
        series.add(u64::MAX - 9, u64::MAX, load(u64::MAX, u64::MAX));
        assert!(series.points().count() <= SERIES_POINTS_MAX);
    }
}
