//! The log grows at its end and shrinks at its start, which is hard to do with one file. So it is a
//! series of segments, and dropping old entries means deleting whole files. The next segment is
//! prepared once the active one is half full, so that an append seldom waits for a new file.
//!
//! Invariants: segment numbers are consecutive. The log writes only to the active segment, which
//! always exists. The prepared segment after it contains no frame.

use std::collections::VecDeque;

use crate::disk::{Disk, DiskError, to_usize};
use crate::frame::{BODY_BYTES_MAX, FRAME_HEADER_BYTES};
use crate::options::{SEGMENT_BYTES_MAX, WalOptions};
use crate::segment_file::{self, FRAMES_OFFSET, Segment, TEMPORARY_INLINE, TEMPORARY_PREFILL};

/// Segment files are whole pages.
const PAGE_BYTES: u64 = 4096;

/// The segments of one log.
#[derive(Debug, Clone)]
pub(crate) struct Segments {
    /// All segments before the active one, oldest first.
    older: VecDeque<Segment>,
    active: Segment,
    prepared: Option<Segment>,
}

/// The next segment, to be prefilled on another thread with its own handle of the directory.
#[derive(Debug, Clone)]
pub struct SegmentPlan {
    segment: Segment,
}

impl SegmentPlan {
    /// Writes the zeroes and the header, and makes them durable. This may take long.
    ///
    /// # Errors
    /// If the disk fails. Drop the plan then.
    pub fn run(&self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        segment_file::prefill(disk, &self.segment, TEMPORARY_PREFILL)
    }
}

impl Segments {
    /// The segments that recovery found.
    pub(crate) fn new(older: VecDeque<Segment>, active: Segment) -> Segments {
        Segments {
            older,
            active,
            prepared: None,
        }
    }

    /// Creates the first segment in a new directory.
    pub(crate) fn create(disk: &mut dyn Disk, options: &WalOptions) -> Result<Segments, DiskError> {
        let capacity_bytes = whole_pages(options.segment_bytes_first.max(segment_bytes(0)));
        let first = Segment::new(1, segment_file::salt_of(options.salt, 1), capacity_bytes);
        segment_file::prefill(disk, &first, TEMPORARY_INLINE)?;
        segment_file::adopt(disk, &first, TEMPORARY_INLINE)?;
        Ok(Segments::new(VecDeque::new(), first))
    }

    pub(crate) fn active(&self) -> &Segment {
        &self.active
    }

    pub(crate) fn count(&self) -> usize {
        self.older.len() + 1
    }

    /// Records a new frame at the end of the active segment.
    pub(crate) fn add_frame(&mut self, end_offset: u64, last_index: u64) {
        self.active.add_frame(end_offset, last_index);
    }

    /// A new batch begins at `from_index` and replaces all older entries from there on.
    pub(crate) fn supersede(&mut self, from_index: u64) {
        self.older
            .iter_mut()
            .for_each(|segment| segment.supersede(from_index));
        self.active.supersede(from_index);
    }

    /// True if the active segment has room for so many more bytes.
    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        self.active.end_offset.saturating_add(bytes) <= self.active.capacity_bytes
    }

    /// Makes sure that the active segment has room for `bytes` more. If it has not, the prepared
    /// segment or a new one becomes active. On a full disk this tries smaller and smaller segments.
    /// While space is low it uses the smallest at once, to leave room for a snapshot.
    pub(crate) fn make_room(
        &mut self,
        disk: &mut dyn Disk,
        options: &WalOptions,
        bytes: u64,
        is_space_low: bool,
    ) -> Result<(), DiskError> {
        if self.has_room(bytes) {
            return Ok(());
        }
        let needed_bytes = whole_pages(FRAMES_OFFSET.saturating_add(bytes));
        // An empty segment that is too small is replaced under the same number: a segment without
        // frames would look like the end of the log.
        let replaces = self.active.is_empty();
        let ready = self
            .prepared
            .take_if(|p| !replaces && p.capacity_bytes >= needed_bytes);
        let next = match ready {
            Some(prepared) => prepared,
            None => self.make_next(disk, options, needed_bytes, is_space_low)?,
        };
        let before = std::mem::replace(&mut self.active, next);
        if !replaces {
            self.older.push_back(before);
            self.prepared = None;
        }
        Ok(())
    }

    fn make_next(
        &self,
        disk: &mut dyn Disk,
        options: &WalOptions,
        needed_bytes: u64,
        is_space_low: bool,
    ) -> Result<Segment, DiskError> {
        let number = self.active.number + u64::from(!self.active.is_empty());
        let smallest = needed_bytes.max(options.segment_bytes_first);
        let mut size = if is_space_low {
            smallest
        } else {
            self.next_size(options).max(needed_bytes)
        };
        let made = loop {
            let made = Segment::new(number, segment_file::salt_of(options.salt, number), size);
            match segment_file::prefill(disk, &made, TEMPORARY_INLINE) {
                Ok(()) => break made,
                Err(DiskError::Full) if size > needed_bytes => {
                    let half = whole_pages(size / 2).max(smallest);
                    size = if half < size { half } else { needed_bytes };
                }
                Err(error) => return Err(error),
            }
        };
        segment_file::adopt(disk, &made, TEMPORARY_INLINE)?;
        Ok(made)
    }

    /// Plans the next segment once the active one is half full.
    pub(crate) fn plan(&self, options: &WalOptions) -> Option<SegmentPlan> {
        let wanted = self.prepared.is_none()
            && !self.active.is_empty()
            && self.active.end_offset >= self.active.capacity_bytes / 2;
        let number = self.active.number + 1;
        let salt = segment_file::salt_of(options.salt, number);
        wanted.then(|| SegmentPlan {
            segment: Segment::new(number, salt, self.next_size(options)),
        })
    }

    /// Adopts a prefilled segment. If the log has already created that segment itself, removes the
    /// prefilled one and returns false.
    pub(crate) fn adopt(
        &mut self,
        disk: &mut dyn Disk,
        plan: SegmentPlan,
    ) -> Result<bool, DiskError> {
        let follows = !self.active.is_empty() && plan.segment.number == self.active.number + 1;
        if self.prepared.is_some() || !follows {
            crate::disk::remove_if_there(disk, TEMPORARY_PREFILL)?;
            return Ok(false);
        }
        segment_file::adopt(disk, &plan.segment, TEMPORARY_PREFILL)?;
        self.prepared = Some(plan.segment);
        Ok(true)
    }

    /// The last index that [`Segments::drop_through`] removes; 0 if it removes none.
    pub(crate) fn last_dropped(&self, through_index: u64, before_number: u64) -> u64 {
        let going = self.droppable(through_index, before_number);
        going.map(|segment| segment.index_max).max().unwrap_or(0)
    }

    /// Removes the oldest segments whose entries all have an index up to `through_index` and whose
    /// number is below `before_number`. Returns how many it removed.
    pub(crate) fn drop_through(
        &mut self,
        disk: &mut dyn Disk,
        through_index: u64,
        before_number: u64,
    ) -> Result<usize, DiskError> {
        let count = self.droppable(through_index, before_number).count();
        for _ in 0..count {
            if let Some(oldest) = self.older.front() {
                crate::disk::remove_if_there(disk, oldest.name())?;
                self.older.pop_front();
            }
        }
        if count > 0 {
            disk.sync_dir()?;
        }
        Ok(count)
    }

    fn droppable(&self, through_index: u64, before: u64) -> impl Iterator<Item = &Segment> {
        let goes = move |old: &&Segment| old.number < before && old.index_max <= through_index;
        self.older.iter().take_while(goes)
    }

    fn next_size(&self, options: &WalOptions) -> u64 {
        let doubled = self
            .active
            .capacity_bytes
            .saturating_mul(2)
            .min(options.segment_bytes_max);
        whole_pages(doubled.max(options.segment_bytes_first))
    }
}

/// The size of the smallest segment that can hold a frame and its closing frame.
pub(crate) fn segment_bytes(frame_bytes: u64) -> u64 {
    whole_pages(FRAMES_OFFSET + frame_bytes + FRAME_HEADER_BYTES as u64)
}

/// The maximum length of a segment file: that of the longest batch, or the limit in the options.
pub(crate) fn segment_file_bytes_max(options: &WalOptions) -> usize {
    let longest_batch = segment_bytes((FRAME_HEADER_BYTES + BODY_BYTES_MAX) as u64);
    to_usize(
        longest_batch
            .max(options.segment_bytes_max)
            .max(SEGMENT_BYTES_MAX),
    )
}

fn whole_pages(bytes: u64) -> u64 {
    bytes.saturating_add(PAGE_BYTES - 1) / PAGE_BYTES * PAGE_BYTES
}
