//! A cache of the encoded records of services that clients ask for over UDP.
//!
//! A service changes far less often than clients ask for it. So its records are found and encoded
//! once, and each answer only draws some of them, in a new random order.
//! Invariant: a cached answer is one that `lookup` and `wire` could produce now.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::BufMut as _;
use tribune_config::RuntimeConfig;
use tribune_state::cache::Cache;
use tribune_state::{Caller, Index, Query};

use super::request::Request;
use super::wire::{Code, Data, HEADER_BYTES, Limits, POINTER_TAG, Record, Reply, Writer};
use super::{Shuffler, Source};

/// The cached record sets, keyed by the name and type of the question.
#[derive(Default)]
pub struct RecordSets {
    sets: Cache<Vec<u8>, RecordSet, RECORD_SETS_BYTES_MAX>,
    /// A buffer in which the key for `sets` is built. It is reused for each request, so that a
    /// cache lookup allocates nothing.
    key: Vec<u8>,
}

/// The query and index from which a service's answer was computed, to tell when it is out of date.
pub struct AnswerSource {
    pub query: Query,
    pub index: Index,
    /// For each instance, the position of its record among the answers. Instances with the same
    /// address share a record.
    pub instances: Vec<usize>,
}

struct RecordSet {
    basis: AnswerSource,
    config: Arc<RuntimeConfig>,
    caller: Caller,
    made_s: u32,
    /// Each answer record, encoded without its owner name, and the position of its host in `hosts`.
    answers: Vec<(Vec<u8>, usize)>,
    /// The additional records of each host, encoded without their owner name: first the address,
    /// then the TXT records.
    hosts: Vec<Vec<Vec<u8>>>,
}

impl RecordSets {
    /// Answers a request from the cache, if its records are there and still current.
    pub fn answer(
        &mut self,
        request: &Request,
        limits: Limits,
        source: &Source,
        shuffler: &mut Shuffler,
    ) -> Option<Vec<u8>> {
        self.set_key(request);
        self.sets.find(&self.key, |set| {
            let is_current = Arc::ptr_eq(&set.config, &source.config)
                && set.caller == source.caller
                && source.unix_s.abs_diff(set.made_s) < AGE_S_MAX
                && source.memory.index(&set.basis.query) == Some(set.basis.index);
            if !is_current {
                return None;
            }
            let drawn = set.draw(limits.answers_max, shuffler);
            set.encode(request, limits, &drawn)
        })
    }

    /// Encodes the records of a reply, and stores them in the cache.
    pub fn insert(
        &mut self,
        request: &Request,
        reply: &Reply,
        basis: AnswerSource,
        source: &Source,
    ) {
        let mut answers = Vec::with_capacity(reply.answers.len());
        let mut hosts: Vec<Vec<Vec<u8>>> = Vec::new();
        let mut host_positions = BTreeMap::new();
        for (record, additional) in &reply.answers {
            let target = match &record.data {
                Data::Srv { target, .. } => Some(target),
                _ => None,
            };
            let host = *host_positions.entry(target).or_insert_with(|| {
                hosts.push(encode_distinct(additional));
                hosts.len() - 1
            });
            answers.push((encode_without_owner(record), host));
        }

        let mut bytes = SET_FIXED_BYTES + size_of_val(basis.instances.as_slice());
        // Add the size of the query twice: once for the query itself, and once as an estimate for
        // the DNS name in the cache key.
        bytes += 2 * tribune_state::codec::encoded_bytes(&basis.query);
        let answer_records = answers.iter().map(|(record, _)| record);
        for record in answer_records.chain(hosts.iter().flatten()) {
            bytes += record.len() + RECORD_FIXED_BYTES;
        }

        let set = RecordSet {
            basis,
            config: source.config.clone(),
            caller: source.caller.clone(),
            made_s: source.unix_s,
            answers,
            hosts,
        };
        self.set_key(request);
        self.sets.insert(self.key.clone(), set, bytes);
    }

    fn set_key(&mut self, request: &Request) {
        self.key.clear();
        self.key.extend_from_slice(request.name.as_bytes());
        self.key.extend_from_slice(&request.qtype.to_be_bytes());
    }
}

impl RecordSet {
    /// Picks instances at random, until it has up to `answers_max` different answer records. For
    /// each record, returns its position in `answers`, and whether it is the first record picked
    /// for its host.
    fn draw(&mut self, answers_max: usize, shuffler: &mut Shuffler) -> Vec<(usize, bool)> {
        let answers_max = answers_max.min(self.answers.len());
        // One allocation holds a flag for each answer, followed by a flag for each host.
        let mut seen = vec![false; self.answers.len() + self.hosts.len()];
        let mut drawn = Vec::with_capacity(answers_max);
        let mut rest = self.basis.instances.as_mut_slice();
        while drawn.len() < answers_max {
            let Some(&mut position) = shuffler.draw(&mut rest) else {
                break;
            };
            let Some((_, host)) = self.answers.get(position) else {
                continue;
            };
            let is_new_answer = mark_seen(&mut seen, position);
            if is_new_answer {
                let is_new_host = mark_seen(&mut seen, self.answers.len() + host);
                drawn.push((position, is_new_host));
            }
        }
        drawn
    }

    /// Encodes as many of the drawn answers as the limits allow. Returns `None` if none fits.
    fn encode(
        &self,
        request: &Request,
        limits: Limits,
        drawn: &[(usize, bool)],
    ) -> Option<Vec<u8>> {
        // Yields each answer with its additional records and their total size. Each record takes
        // two more bytes for the pointer to its owner name.
        let parts = |additional_max: usize| {
            drawn.iter().filter_map(move |(number, is_first)| {
                let (record, host) = self.answers.get(*number)?;
                let count = if *is_first { additional_max } else { 0 };
                let additional = self.hosts.get(*host)?.iter().take(count);
                let bytes: usize = additional
                    .clone()
                    .chain([record])
                    .map(|one| 2 + one.len())
                    .sum();
                Some((record, additional, bytes))
            })
        };
        let mut length = Writer::frame_bytes(request);
        let whole = length + parts(usize::MAX).map(|(.., bytes)| bytes).sum::<usize>();
        // If the whole message would exceed `bytes_with_texts_max`, leave out the TXT records. Each
        // host then has only one additional record, its address.
        let additional_max = if whole > limits.bytes_with_texts_max {
            1
        } else {
            usize::MAX
        };
        let parts = parts(additional_max);

        let mut count = 0;
        let mut additional_count = 0;
        for (_, additional, bytes) in parts.clone() {
            if length + bytes > limits.bytes_max {
                break;
            }
            length += bytes;
            count += 1;
            additional_count += additional.len();
        }
        if count == 0 {
            return None;
        }

        let mut writer = Writer::new(false);
        let is_cut = count < self.answers.len();
        writer.out.reserve(length);
        let counts = [count, 0, additional_count];
        writer.head(
            request,
            &Reply::empty(Code::NoError),
            limits,
            counts,
            is_cut,
        );
        let mut answer_offset = writer.out.len();
        // The owner of every answer is the name in the question, which follows the header.
        for (record, ..) in parts.clone().take(count) {
            write_record(&mut writer.out, HEADER_BYTES, record);
        }
        // The owner of an additional record is the target of its SRV record.
        for (record, additional, _) in parts.take(count) {
            for extra in additional {
                write_record(&mut writer.out, answer_offset + SRV_TARGET_OFFSET, extra);
            }
            answer_offset += 2 + record.len();
        }
        Some(writer.finish(request, &Reply::empty(Code::NoError)))
    }
}

/// Sets the flag at `position`, and returns true if it was not set before.
#[inline]
fn mark_seen(seen: &mut [bool], position: usize) -> bool {
    seen.get_mut(position)
        .is_some_and(|flag| !std::mem::replace(flag, true))
}

/// Appends an encoded record, with a compression pointer to `owner_offset` as its owner name.
#[inline]
fn write_record(out: &mut Vec<u8>, owner_offset: usize, record: &[u8]) {
    out.put_u16(POINTER_TAG | u16::try_from(owner_offset).unwrap_or_default());
    out.extend_from_slice(record);
}

/// Encodes records without their owner names, and skips duplicates.
fn encode_distinct(records: &[Record]) -> Vec<Vec<u8>> {
    let mut seen = BTreeSet::new();
    let mut encoded = Vec::new();
    for record in records {
        if seen.insert(record) {
            encoded.push(encode_without_owner(record));
        }
    }
    encoded
}

fn encode_without_owner(record: &Record) -> Vec<u8> {
    let mut writer = Writer::new(false);
    writer.record_after_owner(record);
    writer.out.to_vec()
}

/// The size of the cache, which is enough for the addresses of 50,000 instances.
const RECORD_SETS_BYTES_MAX: usize = 8 << 20;
/// The memory that a cached set takes in addition to its records.
const SET_FIXED_BYTES: usize = 1 << 10;
/// The memory that a cached record takes in addition to its encoded bytes.
const RECORD_FIXED_BYTES: usize = 48;
/// A cached set expires after this time even if its index is unchanged. A client agent may switch
/// to another cluster, in which the same index stands for different records.
const AGE_S_MAX: u32 = 10;
/// The offset of the target name in an SRV record whose owner name is a compression pointer.
const SRV_TARGET_OFFSET: usize = 18;
