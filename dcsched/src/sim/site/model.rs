//! A synthetic month of a site with 200 users, in the Standard Workload Format. docs/benchmarks.md describes the
//! model.

use crate::sim::random::SimRng;
use std::fmt::Write as _;

const HOUR_S: u64 = 3600;
const DAYS_IN_TRACE: u64 = 30;
const USER_COUNT: u64 = 200;
const PROGRAMS_PER_USER: u64 = 2;
const LOAD_PERCENT: u64 = 85;
/// The time limits that users choose from, in minutes.
const TIME_LIMITS_MINUTES: [u64; 9] = [15, 30, 60, 120, 240, 480, 720, 1440, 2880];

/// Draws a program's processor count, typical run time and time limit.
fn random_program(random: &mut SimRng, processors: u32) -> (u64, u64, u64) {
    let bits = u64::from(processors.max(1).ilog2());
    let width = 1 << random.between(0, bits).min(random.between(0, bits));
    let usual = random.between(120, 240) << random.below(9);
    let padded = usual * random.between(15, 50) / 10;
    (
        width,
        usual,
        TIME_LIMITS_MINUTES
            .into_iter()
            .map(|minutes| minutes * 60)
            .find(|it| *it >= padded)
            .unwrap_or(48 * HOUR_S),
    )
}

#[must_use]
pub fn synthetic_month(seed: u64, processors: u32) -> String {
    let random = &mut SimRng::new(seed);
    let programs: Vec<_> =
        (0..USER_COUNT * PROGRAMS_PER_USER).map(|_| random_program(random, processors)).collect();
    let mut left = u64::from(processors) * DAYS_IN_TRACE * 24 * HOUR_S * LOAD_PERCENT / 100;
    let mut jobs = Vec::new();
    let mut session = 0;
    while left > 0 || session < USER_COUNT {
        // First one job of each user, then sessions, most of them from a few users.
        let (user, count) = match session {
            ..USER_COUNT => (session, 1),
            _ => (random.below(USER_COUNT).pow(3) / USER_COUNT.pow(2), random.between(1, 5)),
        };
        let number = user * PROGRAMS_PER_USER + random.below(PROGRAMS_PER_USER);
        let (width, usual, limit) = programs[number as usize];
        let of_day = if random.chance(600) {
            random.between(8 * HOUR_S, 18 * HOUR_S)
        } else {
            random.below(24 * HOUR_S)
        };
        let mut at = random.below(DAYS_IN_TRACE) * 24 * HOUR_S + of_day;
        for _ in 0..count {
            let is_good = random.chance(900);
            let takes =
                if is_good { usual * random.between(70, 130) / 100 } else { random.between(1, usual) };
            let status = u8::from(is_good);
            let user = user + 1;
            let number = number + 1;
            jobs.push((at, format!("{takes} {width} -1 -1 {width} {limit} -1 {status} {user} -1 {number}")));
            left = left.saturating_sub(takes * width);
            at += random.between(1, 1200);
        }
        session += 1;
    }
    jobs.sort();
    let mut text = format!("; MaxProcs: {processors}\n");
    for (number, (at, fields)) in (1..).zip(jobs) {
        let _ = writeln!(text, "{number} {at} -1 {fields} -1 -1 -1 -1");
    }
    text
}
