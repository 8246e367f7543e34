//! The order of job lists that clients read page by page. Jobs change their place when they start or end, so the later
//! pages follow the order of the first: no job is skipped or given twice.

use crate::error::{HttpError, Result};
use crate::lock;
use dc_model::JobUuid;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// How long after a page a request that names no listing is taken for the next page.
const IMPLICIT_CONTINUATION: Duration = Duration::from_secs(60);
const LISTINGS_MAX: usize = 64;
const LISTED_JOBS_MAX: usize = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JobKey {
    Cluster(u64),
    Local(JobUuid),
}

/// The jobs that passed a filter at one moment, in their order.
pub struct Listing {
    pub id: String,
    pub jobs: Vec<JobKey>,
    pub counts: BTreeMap<&'static str, usize>,
}

struct KeptListing {
    listing: Arc<Listing>,
    filter: String,
    next_offset: usize,
    is_continued: bool,
    last_read: Instant,
}

#[derive(Default)]
pub struct Listings(Mutex<Vec<KeptListing>>);

impl Listings {
    /// Finds the listing that a page continues: the one with this `id`, or else one whose last page ended at `offset`.
    pub fn continued(
        &self,
        id: Option<&str>,
        filter: &str,
        offset: usize,
        limit: usize,
    ) -> Result<Option<Arc<Listing>>> {
        let mut all = lock(&self.0);
        let is_meant = |it: &&mut KeptListing| match id {
            Some(id) => it.listing.id == id,
            None => offset > 0 && it.next_offset == offset && it.last_read.elapsed() < IMPLICIT_CONTINUATION,
        };
        let Some(kept) = all.iter_mut().rev().filter(|it| it.filter == filter).find(is_meant) else {
            let gone = "this listing has expired, or had other filters: ask for the first page again";
            return match id {
                Some(_) => Err(HttpError::not_found(gone)),
                None => Ok(None),
            };
        };
        kept.next_offset = offset + limit;
        kept.is_continued = true;
        kept.last_read = Instant::now();
        Ok(Some(Arc::clone(&kept.listing)))
    }

    /// Keeps a listing whose first page ends at `next_offset`.
    pub fn keep(&self, listing: Arc<Listing>, filter: String, next_offset: usize) {
        let mut all = lock(&self.0);
        let jobs = |all: &[KeptListing]| all.iter().map(|it| it.listing.jobs.len()).sum::<usize>();
        while all.len() >= LISTINGS_MAX || jobs(&all) > LISTED_JOBS_MAX {
            // A browser that shows the first page makes a listing every second, and reads no further.
            let is_in_use =
                |it: &KeptListing| it.is_continued && it.last_read.elapsed() < IMPLICIT_CONTINUATION;
            let oldest = (0..all.len()).min_by_key(|at| (is_in_use(&all[*at]), all[*at].last_read));
            all.remove(oldest.unwrap_or_default());
        }
        all.push(KeptListing {
            listing,
            filter,
            next_offset,
            is_continued: false,
            last_read: Instant::now(),
        });
    }
}
