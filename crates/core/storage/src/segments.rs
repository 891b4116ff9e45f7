//! Manages the files of the Raft log, its *segments*.
//!
//! The log grows at its end and shrinks at its start, so dropping old entries means deleting whole
//! segments. Each batch of entries is appended to the last, *active* segment as one *frame*. Once
//! that segment is half full, another thread fills a file with zeroes for the next one. It waits as
//! the *prepared* segment, so that an append seldom has to create a file.
//!
//! Invariants: segment numbers are consecutive. The log writes only to the active segment, which
//! always exists. The prepared segment after it contains no frame.

use std::collections::VecDeque;

use crate::disk::{Disk, DiskError, to_usize};
use crate::frame::{BODY_BYTES_MAX, FRAME_HEADER_BYTES};
use crate::options::{SEGMENT_BYTES_MAX, WalOptions};
use crate::segment_file::{self, FRAMES_OFFSET, Segment, TEMPORARY_INLINE, TEMPORARY_PREFILL};

/// The size of every segment file is a multiple of this page size.
const PAGE_BYTES: u64 = 4096;

/// The segments of one log.
#[derive(Debug, Clone)]
pub(crate) struct Segments {
    /// All segments before the active one, oldest first.
    older: VecDeque<Segment>,
    active: Segment,
    /// The segment after the active one, if its file already exists.
    prepared: Option<Segment>,
}

/// Describes the next file of the Raft log, which a background thread should create and fill with
/// zeroes. That is slow, so it is done in advance, and an append seldom has to wait for it.
#[derive(Debug, Clone)]
pub struct SegmentPlan {
    segment: Segment,
}

impl SegmentPlan {
    /// Creates the file of the next log segment, fills it with zeroes, writes its header, and syncs
    /// it. This may take long.
    ///
    /// # Errors
    /// If the disk fails. The caller should then drop this `SegmentPlan`.
    pub fn run(&self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        segment_file::prefill(disk, &self.segment, TEMPORARY_PREFILL)
    }
}

impl Segments {
    /// Takes over the segments that recovery has found.
    pub(crate) fn new(older: VecDeque<Segment>, active: Segment) -> Segments {
        Segments {
            older,
            active,
            prepared: None,
        }
    }

    /// Creates the first segment in a new directory.
    pub(crate) fn create(disk: &mut dyn Disk, options: &WalOptions) -> Result<Segments, DiskError> {
        let empty_segment_bytes = segment_bytes(0);
        let capacity_bytes = whole_pages(options.segment_bytes_first.max(empty_segment_bytes));
        let first_number = 1;
        let first = numbered_segment(options, first_number, capacity_bytes);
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

    /// Marks the stored entries from `from_index` on as obsolete, because Raft has overwritten them
    /// with new ones. Otherwise they would still count as needed, and compaction could not delete
    /// their files.
    pub(crate) fn supersede(&mut self, from_index: u64) {
        for segment in &mut self.older {
            segment.supersede(from_index);
        }
        self.active.supersede(from_index);
    }

    /// True if another `bytes` bytes fit into the active segment.
    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        self.active.end_offset.saturating_add(bytes) <= self.active.capacity_bytes
    }

    /// Makes sure that another `bytes` bytes fit into the log file that is being written. If they
    /// do not, this switches to the next file, and creates that file unless it was created in
    /// advance.
    ///
    /// `is_space_low` says that the disk is nearly full. A new file is then kept small, to leave
    /// room for a snapshot. If the disk has no room for the chosen size, smaller and smaller sizes
    /// are tried.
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
        // If the active segment is too small but still empty, replace it with a larger file of the
        // same number instead of adding one after it. Crash recovery would take an empty segment
        // for the end of the log.
        let replaces_active = self.active.is_empty();
        let number = if replaces_active {
            self.active.number
        } else {
            self.active.number + 1
        };
        // The segment file that was prepared in advance is numbered to follow the active segment.
        // When an empty active segment is only being swapped for a larger file of the same number,
        // leave the prepared one for later.
        let prepared = if replaces_active {
            None
        } else {
            self.prepared
                .take_if(|prepared| prepared.capacity_bytes >= needed_bytes)
        };
        let next = match prepared {
            Some(prepared) => prepared,
            None => self.create_numbered(disk, options, number, needed_bytes, is_space_low)?,
        };
        let previous = std::mem::replace(&mut self.active, next);
        if !replaces_active {
            self.older.push_back(previous);
            // If the segment that was prepared in advance was too small, `create_numbered` has just
            // replaced its file with a larger one. So forget the prepared segment.
            self.prepared = None;
        }
        Ok(())
    }

    /// Creates the segment `number`, with room for at least `needed_bytes`.
    ///
    /// On a full disk it tries ever smaller sizes: it halves the size down to `preferred_min`, and
    /// finally tries exactly `needed_bytes`.
    fn create_numbered(
        &self,
        disk: &mut dyn Disk,
        options: &WalOptions,
        number: u64,
        needed_bytes: u64,
        is_space_low: bool,
    ) -> Result<Segment, DiskError> {
        // Prefer at least `segment_bytes_first`, so that later frames fit too.
        let preferred_min = needed_bytes.max(options.segment_bytes_first);
        let mut size = if is_space_low {
            preferred_min
        } else {
            self.next_size(options).max(needed_bytes)
        };
        let segment = loop {
            let segment = numbered_segment(options, number, size);
            match segment_file::prefill(disk, &segment, TEMPORARY_INLINE) {
                Ok(()) => break segment,
                Err(DiskError::Full) if size > needed_bytes => {
                    let half = whole_pages(size / 2).max(preferred_min);
                    size = if half < size { half } else { needed_bytes };
                }
                Err(error) => return Err(error),
            }
        };
        segment_file::adopt(disk, &segment, TEMPORARY_INLINE)?;
        Ok(segment)
    }

    /// Returns a description of the next log file, if it is time for a background thread to create
    /// that file. That time comes when the current file is half full, so that the next file is
    /// likely to be ready before an append needs it.
    pub(crate) fn plan(&self, options: &WalOptions) -> Option<SegmentPlan> {
        let is_half_full = self.active.end_offset >= self.active.capacity_bytes / 2;
        if self.prepared.is_some() || self.active.is_empty() || !is_half_full {
            return None;
        }
        let number = self.active.number + 1;
        Some(SegmentPlan {
            segment: numbered_segment(options, number, self.next_size(options)),
        })
    }

    /// Takes the file that a background thread has created for `plan`, gives it its final name, and
    /// makes it the next file of the log.
    ///
    /// An append may have needed the file sooner, and created its own. In that case this deletes
    /// the background thread's file and returns false.
    pub(crate) fn adopt(
        &mut self,
        disk: &mut dyn Disk,
        plan: SegmentPlan,
    ) -> Result<bool, DiskError> {
        let is_next = !self.active.is_empty() && plan.segment.number == self.active.number + 1;
        if self.prepared.is_some() || !is_next {
            crate::disk::remove_if_there(disk, TEMPORARY_PREFILL)?;
            return Ok(false);
        }
        segment_file::adopt(disk, &plan.segment, TEMPORARY_PREFILL)?;
        self.prepared = Some(plan.segment);
        Ok(true)
    }

    /// Returns the highest entry index that [`Segments::drop_through`] would remove with the same
    /// arguments, or 0 if it would remove nothing.
    pub(crate) fn last_dropped(&self, through_index: u64, before_number: u64) -> u64 {
        let dropped = self.droppable(through_index, before_number);
        dropped.map(|segment| segment.index_max).max().unwrap_or(0)
    }

    /// Deletes the oldest log files. A file is deleted only if all its entries have an index up to
    /// `through_index`, and its number is below `before_number`. Returns the number of deleted
    /// files.
    ///
    /// As `before_number`, pass the number of the file that contains the log's newest frame. That
    /// file must stay even if its entries are not needed, because that frame holds the current
    /// term, vote and commit index.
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

    fn droppable(&self, through_index: u64, before_number: u64) -> impl Iterator<Item = &Segment> {
        self.older.iter().take_while(move |segment| {
            segment.number < before_number && segment.index_max <= through_index
        })
    }

    /// The size for the next segment: twice that of the active one, within the configured limits.
    fn next_size(&self, options: &WalOptions) -> u64 {
        let doubled = self
            .active
            .capacity_bytes
            .saturating_mul(2)
            .min(options.segment_bytes_max);
        whole_pages(doubled.max(options.segment_bytes_first))
    }
}

/// Describes a new segment. Its salt, which goes into its checksums, is derived from its number.
fn numbered_segment(options: &WalOptions, number: u64, capacity_bytes: u64) -> Segment {
    let salt = segment_file::salt_of(options.salt, number);
    Segment::new(number, salt, capacity_bytes)
}

/// Returns the size of the smallest segment that can hold a frame of `frame_bytes`. That includes
/// room for the empty frame that an idle log appends, from which crash recovery can tell that the
/// preceding frame was synced.
pub(crate) fn segment_bytes(frame_bytes: u64) -> u64 {
    whole_pages(FRAMES_OFFSET + frame_bytes + FRAME_HEADER_BYTES as u64)
}

/// Returns the maximum length of a valid segment file: the configured or default segment size, or
/// the size that the longest possible batch needs, whichever is largest.
pub(crate) fn segment_file_bytes_max(options: &WalOptions) -> usize {
    let longest_batch = segment_bytes((FRAME_HEADER_BYTES + BODY_BYTES_MAX) as u64);
    to_usize(
        longest_batch
            .max(options.segment_bytes_max)
            .max(SEGMENT_BYTES_MAX),
    )
}

/// Rounds a size up to a multiple of `PAGE_BYTES`.
fn whole_pages(bytes: u64) -> u64 {
    bytes.saturating_add(PAGE_BYTES - 1) / PAGE_BYTES * PAGE_BYTES
}
