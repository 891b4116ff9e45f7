//! The encoded records of services that are asked for by UDP.
//!
//! A service changes far less often than clients ask for it. So its records are found and encoded
//! once, and each answer only draws some of them, in a new random order.
//! Invariant: an answer from here is one that `lookup` and `wire` could give now.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::BufMut as _;
use tribune_config::RuntimeConfig;
use tribune_state::cache::Cache;
use tribune_state::{Caller, Index, Query};

use super::request::Request;
use super::wire::{Code, Data, HEADER_BYTES, Limits, POINTER_TAG, Record, Reply, Writer};
use super::{Shuffler, Source};

/// The record sets by name and type.
#[derive(Default)]
pub struct RecordSets {
    sets: Cache<Vec<u8>, RecordSet, RECORD_SETS_BYTES_MAX>,
    /// The key of the last request. It is reused, so that a lookup allocates nothing.
    key: Vec<u8>,
}

/// What the answer for a service was made of.
pub struct Basis {
    pub query: Query,
    pub index: Index,
    /// The number of each instance's answer. Instances with the same address have the same one.
    pub instances: Vec<usize>,
}

struct RecordSet {
    basis: Basis,
    config: Arc<RuntimeConfig>,
    caller: Caller,
    made_s: u32,
    /// Each answer without its owner, and the number of the host that it names.
    answers: Vec<(Vec<u8>, usize)>,
    /// The additional records of each host, without their owner: its address, then its texts.
    hosts: Vec<Vec<Vec<u8>>>,
}

impl RecordSets {
    /// The answer to a request, if its records are here and current.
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
            let drawn = is_current.then(|| set.draw(limits.answers_max, shuffler))?;
            set.encode(request, limits, &drawn)
        })
    }

    /// Keeps the records of a reply.
    pub fn insert(&mut self, request: &Request, reply: &Reply, basis: Basis, source: &Source) {
        let mut hosts = Vec::new();
        let mut numbers = BTreeMap::new();
        let mut bytes = SET_FIXED_BYTES + size_of_val(basis.instances.as_slice());
        // The name in the key is about as long as the query.
        bytes += 2 * tribune_state::codec::encoded_bytes(&basis.query);
        let mut encode = |record: &Record| {
            let mut writer = Writer::new(false);
            writer.record_after_owner(record);
            bytes += writer.out.len() + RECORD_FIXED_BYTES;
            writer.out.to_vec()
        };
        let answers = reply.answers.iter().map(|(record, additional)| {
            let name = if let Data::Srv { target, .. } = &record.data {
                Some(target)
            } else {
                None
            };
            let host = *numbers.entry(name).or_insert_with(|| {
                let mut seen = BTreeSet::new();
                let distinct = additional.iter().filter(|record| seen.insert(*record));
                hosts.push(distinct.map(&mut encode).collect());
                hosts.len() - 1
            });
            (encode(record), host)
        });
        let answers = answers.collect();
        let config = source.config.clone();
        let caller = source.caller.clone();
        let made_s = source.unix_s;
        let set = RecordSet {
            basis,
            config,
            caller,
            made_s,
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
    /// Different answers of random instances. Each has a flag if it is the first of its host.
    fn draw(&mut self, most: usize, shuffler: &mut Shuffler) -> Vec<(usize, bool)> {
        let most = most.min(self.answers.len());
        let mut seen = vec![false; self.answers.len() + self.hosts.len()];
        let mut is_new = |at: usize| {
            seen.get_mut(at)
                .is_some_and(|seen| !std::mem::replace(seen, true))
        };
        let mut drawn = Vec::with_capacity(most);
        let mut rest = self.basis.instances.as_mut_slice();
        while drawn.len() < most
            && let Some(&mut number) = shuffler.draw(&mut rest)
        {
            if let Some((_, host)) = self.answers.get(number).filter(|_| is_new(number)) {
                drawn.push((number, is_new(self.answers.len() + host)));
            }
        }
        drawn
    }

    /// Encodes as many answers as the limits allow; none if not even one fits.
    fn encode(
        &self,
        request: &Request,
        limits: Limits,
        drawn: &[(usize, bool)],
    ) -> Option<Vec<u8>> {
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
        let parts = parts(if whole > limits.bytes_with_texts_max {
            1
        } else {
            usize::MAX
        });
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
        let mut at = writer.out.len();
        let mut put = |owner_at: usize, record: &[u8]| {
            writer
                .out
                .put_u16(POINTER_TAG | u16::try_from(owner_at).unwrap_or_default());
            writer.out.extend_from_slice(record);
        };
        parts
            .clone()
            .take(count)
            .for_each(|(record, ..)| put(HEADER_BYTES, record));
        for (record, additional, _) in parts.take(count) {
            additional.for_each(|one| put(at + SRV_TARGET_OFFSET, one));
            at += 2 + record.len();
        }
        (count > 0).then(|| writer.finish(request, &Reply::empty(Code::NoError)))
    }
}

/// Enough for the addresses of 50,000 instances.
const RECORD_SETS_BYTES_MAX: usize = 8 << 20;
/// The memory of a set and of a record, besides the encoded bytes.
const SET_FIXED_BYTES: usize = 1 << 10;
const RECORD_FIXED_BYTES: usize = 48;
/// A client agent may follow another cluster, in which the same index has other records.
const AGE_S_MAX: u32 = 10;
/// Where the name of the host begins in an SRV record whose owner is a pointer.
const SRV_TARGET_OFFSET: usize = 18;
