//! Encodes DNS names, records and answers. It does not interpret them. `encode` decides how much of
//! a `Reply` fits, `build` selects the records of one attempt, and `Writer` writes their bytes.
//!
//! A compression pointer replaces the end of a name with the offset at which the message already
//! has it. EDNS is the extension of DNS whose options travel in an extra record of type OPT.
//!
//! Invariant: no packet is longer than its limit. This is our own code because it limits the size
//! of an answer while it encodes it. A test decodes every answer with an independent library.
//! Source: RFC 1035, 2782, 6891, 7871.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use bytes::BufMut as _;

use super::request::{Edns, OPTION_SUBNET, Request};

pub const TYPE_A: u16 = 1;
pub const TYPE_NS: u16 = 2;
pub const TYPE_CNAME: u16 = 5;
pub const TYPE_SOA: u16 = 6;
pub const TYPE_PTR: u16 = 12;
pub const TYPE_TXT: u16 = 16;
pub const TYPE_AAAA: u16 = 28;
pub const TYPE_SRV: u16 = 33;
pub const TYPE_OPT: u16 = 41;
pub const TYPE_IXFR: u16 = 251;
pub const TYPE_AXFR: u16 = 252;
pub const TYPE_ANY: u16 = 255;
pub const CLASS_IN: u16 = 1;
pub const CLASS_ANY: u16 = 255;

/// The longest answer over UDP for a client that does not use EDNS.
pub const UDP_BYTES: usize = 512;
pub const HEADER_BYTES: usize = 12;
/// The size of the type and the class that follow the name in a question.
const TYPE_AND_CLASS_BYTES: usize = 4;
/// The size of an OPT record without options.
const OPT_RECORD_BYTES: usize = 11;
/// The size of the code and the length that precede the value of an EDNS option.
const OPTION_HEAD_BYTES: u16 = 4;
pub const LABEL_BYTES_MAX: usize = 63;
const NAME_BYTES_MAX: usize = 255;
/// A TXT record is a list of strings of at most this length.
const STRING_BYTES_MAX: usize = 255;
/// The largest offset that a compression pointer can hold in its 14 bits.
const POINTER_MAX: usize = 0x3fff;
/// The two highest bits, which distinguish a compression pointer from the length of a label.
pub const POINTER_TAG: u16 = 0xc000;
pub const FLAG_RESPONSE: u16 = 0x8000;
const FLAG_AUTHORITATIVE: u16 = 0x0400;
pub const FLAG_TRUNCATED: u16 = 0x0200;
pub const FLAG_RECURSION_DESIRED: u16 = 0x0100;
pub const FLAG_RECURSION_AVAILABLE: u16 = 0x0080;
/// The last four bits of the flags are the response code.
pub const CODE_MASK: u16 = 0x000f;
/// Every SRV record has the same priority, so that weights decide.
const SRV_PRIORITY: u16 = 1;
/// The offsets of the two prefix lengths in the value of the EDNS option for the client's subnet.
const SOURCE_PREFIX_OFFSET: usize = 2;
const SCOPE_PREFIX_OFFSET: usize = 3;

/// The response code of an answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Code {
    #[default]
    NoError = 0,
    FormErr = 1,
    ServFail = 2,
    NxDomain = 3,
    NotImp = 4,
    Refused = 5,
    /// The request uses an EDNS version that the agent does not support.
    BadVers = 16,
}

/// The header holds the lowest four bits of a response code. The OPT record holds the rest.
const CODE_BITS_IN_HEADER: u32 = 4;
/// EDNS stores the upper bits of a response code in the TTL field of the OPT record, shifted left
/// by this many bits.
const EXTENDED_CODE_SHIFT: u32 = 24;

/// A name in its uncompressed wire format: each label follows its length, and a zero ends the name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(Vec<u8>);

/// Joins the labels with dots. A client chooses their bytes, so unprintable ones are escaped.
impl std::fmt::Display for Name {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (position, label) in self.labels().enumerate() {
            let separator = if position == 0 { "" } else { "." };
            write!(out, "{separator}{}", label.escape_ascii())?;
        }
        Ok(())
    }
}

impl Name {
    /// Parses a dotted name. Returns `None` if a label is empty, or a label or the name is too
    /// long.
    pub fn parse(text: &str) -> Option<Name> {
        let text = text.strip_suffix('.').unwrap_or(text);
        if text.is_empty() {
            // The root name has no labels.
            return Some(Name(vec![0]));
        }
        let mut bytes = Vec::with_capacity(text.len() + 2);
        for label in text.split('.') {
            if label.is_empty() || label.len() > LABEL_BYTES_MAX {
                return None;
            }
            bytes.push(u8::try_from(label.len()).ok()?);
            bytes.extend_from_slice(label.as_bytes());
        }
        bytes.push(0);
        (bytes.len() <= NAME_BYTES_MAX).then_some(Name(bytes))
    }

    /// Reads a name from the start of `rest`. The name may end in a compression pointer into
    /// `message`. Pass an empty `message` to forbid pointers, as in a question.
    pub fn read<'a>(rest: &mut &'a [u8], message: &'a [u8]) -> Option<Name> {
        let mut bytes = Vec::with_capacity(LABEL_BYTES_MAX);
        let mut previous_offset = message.len();
        // A name's own bytes end at its first pointer, so `rest` must stop advancing there. The
        // remaining labels are read from this second cursor, which points into `message`.
        let mut after_pointer = None;
        loop {
            let input = after_pointer.as_mut().unwrap_or(&mut *rest);
            let length = *input.split_off_first()?;
            let is_pointer = usize::from(length) > LABEL_BYTES_MAX;
            if is_pointer {
                let low_byte = *input.split_off_first()?;
                let offset = usize::from(u16::from_be_bytes([length, low_byte]) & !POINTER_TAG);
                // Each pointer must lead further back than the last, which rules out loops.
                if offset >= previous_offset {
                    return None;
                }
                after_pointer = Some(message.get(offset..)?);
                previous_offset = offset;
                continue;
            }
            bytes.push(length);
            bytes.extend_from_slice(input.split_off(..usize::from(length))?);
            if bytes.len() > NAME_BYTES_MAX {
                return None;
            }
            if length == 0 {
                return Some(Name(bytes));
            }
        }
    }

    /// True if both names are equal, ignoring case.
    pub fn is_same(&self, other: &Name) -> bool {
        self.0.eq_ignore_ascii_case(&other.0)
    }

    /// Returns the name in its uncompressed wire format.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The labels, first to last.
    pub fn labels(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.0.as_slice();
        std::iter::from_fn(move || {
            let length = *rest.split_off_first()?;
            rest.split_off(..usize::from(length))
                .filter(|label| !label.is_empty())
        })
    }
}

/// One record of an answer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    pub owner: Name,
    pub ttl_s: u32,
    pub data: Data,
}

impl Record {
    pub fn new(owner: &Name, ttl_s: u32, data: Data) -> Record {
        Record {
            owner: owner.clone(),
            ttl_s,
            data,
        }
    }
}

/// The type and value of a record; `Ip` stands for A and AAAA.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Data {
    Ip(IpAddr),
    Cname(Name),
    Ns(Name),
    Ptr(Name),
    Srv {
        weight: u16,
        port: u16,
        target: Name,
    },
    Txt(String),
    Soa {
        server: Name,
        mailbox: Name,
        /// The serial number, then the times for refresh, retry and expiry, then the minimum TTL.
        numbers: [u32; 5],
    },
}

/// The complete content of an answer, before `encode` cuts it to the size limits.
#[derive(Clone, Debug, Default)]
pub struct Reply {
    pub code: Code,
    pub is_authoritative: bool,
    /// True if clients in other subnets may get another answer.
    pub is_for_subnet: bool,
    /// The answer records, each with its additional records. If an answer is left out for lack of
    /// space, so are its additional records.
    pub answers: Vec<(Record, Vec<Record>)>,
    pub authority: Vec<Record>,
    pub additional: Vec<Record>,
}

impl Reply {
    /// An authoritative answer without records.
    pub fn empty(code: Code) -> Reply {
        Reply {
            code,
            is_authoritative: true,
            ..Reply::default()
        }
    }

    /// An authoritative answer with these records.
    pub fn of(records: impl IntoIterator<Item = Record>) -> Reply {
        let answers = records
            .into_iter()
            .map(|record| (record, Vec::new()))
            .collect();
        Reply {
            answers,
            ..Reply::empty(Code::NoError)
        }
    }

    /// Returns a copy of the reply that has no TXT records among its additional records.
    fn without_texts(&self) -> Reply {
        let answers = self
            .answers
            .iter()
            .map(|(record, extras)| (record.clone(), without_txt(extras)));
        Reply {
            answers: answers.collect(),
            authority: self.authority.clone(),
            additional: without_txt(&self.additional),
            ..*self
        }
    }
}

fn without_txt(records: &[Record]) -> Vec<Record> {
    let others = records
        .iter()
        .filter(|record| !matches!(record.data, Data::Txt(_)));
    others.cloned().collect()
}

/// The options for encoding a DNS reply: how large it may be, which header flags to set, and
/// whether to compress names.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub bytes_max: usize,
    /// The additional section of an answer can hold TXT records with node metadata. The client did
    /// not ask for them, so they are left out if the answer would be longer than this many bytes.
    pub bytes_with_texts_max: usize,
    /// The maximum number of records in the reply's answer section.
    pub answers_max: usize,
    /// True to set the truncation flag if records of the answer section are left out.
    pub tells_truncation: bool,
    /// True if recursors answer questions about other domains.
    pub offers_recursion: bool,
    pub compresses: bool,
}

/// Encodes an answer with as many records as the limits allow, each with its additional records.
pub fn encode(request: &Request, reply: &Reply, limits: Limits) -> Vec<u8> {
    let count_max = answers_allowed(reply, limits);
    let mut whole = build(request, reply, count_max, limits);
    let reply_without_texts;
    let mut reply = reply;
    if whole.len() > limits.bytes_with_texts_max {
        reply_without_texts = reply.without_texts();
        reply = &reply_without_texts;
        whole = build(request, reply, count_max, limits);
    }
    if whole.len() <= limits.bytes_max {
        return whole;
    }
    if let Some(shortened) = build_longest_fitting(request, reply, count_max, limits) {
        return shortened;
    }

    // Not even one answer fits together with its additional records, so try one without them.
    build_bare(request, reply, count_max.min(1), limits)
}

/// Encodes a message with `count` answers, and without authority or additional records. If even
/// that is too long, the answers are left out too.
fn build_bare(request: &Request, reply: &Reply, count: usize, limits: Limits) -> Vec<u8> {
    let bare_answers = reply
        .answers
        .iter()
        .map(|(record, _)| (record.clone(), Vec::new()));
    let bare = Reply {
        answers: bare_answers.collect(),
        is_authoritative: reply.is_authoritative,
        is_for_subnet: reply.is_for_subnet,
        ..Reply::empty(reply.code)
    };
    let message = build(request, &bare, count, limits);
    if message.len() <= limits.bytes_max {
        message
    } else {
        build(request, &bare, 0, limits)
    }
}

/// Returns how many of the reply's answers may be sent, whatever their size.
fn answers_allowed(reply: &Reply, limits: Limits) -> usize {
    // A chain of CNAME records is useless without an address at its end, so the whole chain and one
    // more record are kept even if that exceeds `answers_max`.
    let is_alias = |(record, _): &&(Record, _)| matches!(record.data, Data::Cname(_));
    let aliases = reply.answers.iter().take_while(is_alias).count();
    let count_min = if aliases > 0 { aliases + 1 } else { 0 };
    reply.answers.len().min(limits.answers_max.max(count_min))
}

/// Encodes a message with as many answers as fit, given that `too_many` answers do not. Returns
/// `None` if not even one fits.
fn build_longest_fitting(
    request: &Request,
    reply: &Reply,
    mut too_many: usize,
    limits: Limits,
) -> Option<Vec<u8>> {
    // The size grows with the number of answers, so a binary search finds the largest number that
    // fits.
    let mut longest = None;
    let mut lowest_untried = 0;
    while lowest_untried < too_many {
        let count = lowest_untried + (too_many - lowest_untried) / 2;
        let message = build(request, reply, count, limits);
        if message.len() <= limits.bytes_max {
            if count > 0 {
                longest = Some(message);
            }
            lowest_untried = count + 1;
        } else {
            too_many = count;
        }
    }
    longest
}

/// Encodes a message with the first `count` answers of a reply. An additional record is left out if
/// the message already contains it.
fn build(request: &Request, reply: &Reply, count: usize, limits: Limits) -> Vec<u8> {
    let mut writer = Writer::new(limits.compresses);
    let kept = reply.answers.get(..count).unwrap_or_default();
    let of_answers = kept.iter().flat_map(|(_, extras)| extras);
    let mut candidates = of_answers.chain(&reply.additional).peekable();
    let mut seen: BTreeSet<&Record> = BTreeSet::new();
    // `seen` serves only to filter the additional records, so do not fill it if there are none.
    if candidates.peek().is_some() {
        seen.extend(kept.iter().map(|(record, _)| record));
    }
    let additional: Vec<&Record> = candidates.filter(|record| seen.insert(record)).collect();
    let counts = [count, reply.authority.len(), additional.len()];
    let is_cut = count < reply.answers.len();
    writer.head(request, reply, limits, counts, is_cut);
    let answers = kept.iter().map(|(record, _)| record);
    for record in answers.chain(&reply.authority).chain(additional) {
        writer.name(&record.owner, MAY_POINT);
        writer.record_after_owner(record);
    }
    writer.finish(request, reply)
}

/// Returns the EDNS data of a request if the answer needs an OPT record too: either the response
/// code does not fit in the header, or the client accepts more than 512 bytes.
fn edns_of(request: &Request, code: Code) -> Option<&Edns> {
    let is_extended = code as u16 > CODE_MASK;
    request
        .edns
        .as_ref()
        .filter(|edns| is_extended || usize::from(edns.payload_bytes) > UDP_BYTES)
}

/// The argument of `Writer::name` that lets the name end in a compression pointer.
const MAY_POINT: bool = true;
/// The argument of `Writer::name` that writes the name in full.
const NO_POINTER: bool = false;

/// Builds one DNS message in `out`.
pub struct Writer<'a> {
    pub out: Vec<u8>,
    /// The offset at which each name, and each suffix of a name, was first written. Compression
    /// pointers refer to these offsets.
    names: BTreeMap<&'a [u8], u16>,
    compresses: bool,
}

impl<'a> Writer<'a> {
    pub fn new(compresses: bool) -> Writer<'a> {
        Writer {
            out: Vec::with_capacity(UDP_BYTES),
            names: BTreeMap::new(),
            compresses,
        }
    }

    /// Returns the length of an answer without any records: the header, question and OPT record.
    pub fn frame_bytes(request: &Request) -> usize {
        let edns_bytes = |edns: &Edns| match &edns.subnet {
            Some(subnet) => OPT_RECORD_BYTES + usize::from(OPTION_HEAD_BYTES) + subnet.len(),
            None => OPT_RECORD_BYTES,
        };
        let question_bytes = request.name.0.len() + TYPE_AND_CLASS_BYTES;
        HEADER_BYTES + question_bytes + edns_of(request, Code::NoError).map_or(0, edns_bytes)
    }

    /// Writes the header, with the number of records in each section, and the question. `is_cut` is
    /// true if some of the reply's answers are left out.
    pub fn head(
        &mut self,
        request: &'a Request,
        reply: &Reply,
        limits: Limits,
        [answers, authority, additional]: [usize; 3],
        is_cut: bool,
    ) {
        let code = reply.code as u16;
        let edns = edns_of(request, reply.code);
        let mut flags =
            FLAG_RESPONSE | (request.flags & FLAG_RECURSION_DESIRED) | (code & CODE_MASK);
        if reply.is_authoritative {
            flags |= FLAG_AUTHORITATIVE;
        }
        if limits.offers_recursion {
            flags |= FLAG_RECURSION_AVAILABLE;
        }
        if limits.tells_truncation && is_cut {
            flags |= FLAG_TRUNCATED;
        }
        let questions = 1;
        let opt_records = usize::from(edns.is_some());
        let counts = [questions, answers, authority, additional + opt_records];
        self.out.put_u16(request.id);
        self.out.put_u16(flags);
        for count in counts {
            self.out.put_u16(u16::try_from(count).unwrap_or(u16::MAX));
        }
        self.name(&request.name, MAY_POINT);
        self.out.put_u16(request.qtype);
        self.out.put_u16(request.class);
    }

    /// Appends the OPT record if one is needed, and returns the finished message.
    pub fn finish(mut self, request: &Request, reply: &Reply) -> Vec<u8> {
        let code = reply.code;
        if let Some(edns) = edns_of(request, code) {
            // The DNSSEC OK flag stays clear, because the agent does not sign its answers.
            let extended = u32::from(code as u16 >> CODE_BITS_IN_HEADER) << EXTENDED_CODE_SHIFT;
            self.edns(edns.payload_bytes, extended, edns, reply.is_for_subnet);
        }
        self.out
    }

    /// Writes a name. With compression and `may_point`, a suffix that the message already contains
    /// is replaced by a pointer.
    pub fn name(&mut self, name: &'a Name, may_point: bool) {
        if !self.compresses {
            return self.out.extend_from_slice(&name.0);
        }
        let mut rest = name.0.as_slice();
        while let Some(&length) = rest.first()
            && length > 0
        {
            match self.names.get(rest) {
                Some(&at) if may_point => {
                    self.out.put_u16(POINTER_TAG | at);
                    return;
                }
                Some(_) => {}
                None => {
                    let at = self.out.len();
                    if let Ok(at) = u16::try_from(at)
                        && usize::from(at) <= POINTER_MAX
                    {
                        self.names.insert(rest, at);
                    }
                }
            }
            let (label, tail) = rest.split_at(rest.len().min(usize::from(length) + 1));
            self.out.extend_from_slice(label);
            rest = tail;
        }
        self.out.push(0);
    }

    /// Writes the part of a record that follows its name: type, class, TTL, length and data.
    pub fn record_after_owner(&mut self, record: &'a Record) {
        self.out.put_u16(match &record.data {
            Data::Ip(IpAddr::V4(_)) => TYPE_A,
            Data::Ip(IpAddr::V6(_)) => TYPE_AAAA,
            Data::Cname(_) => TYPE_CNAME,
            Data::Ns(_) => TYPE_NS,
            Data::Ptr(_) => TYPE_PTR,
            Data::Srv { .. } => TYPE_SRV,
            Data::Txt(_) => TYPE_TXT,
            Data::Soa { .. } => TYPE_SOA,
        });
        self.out.put_u16(CLASS_IN);
        self.out.put_u32(record.ttl_s);
        // The length precedes the data, so write a placeholder and fill it in afterwards.
        let length_at = self.out.len();
        self.out.put_u16(0);
        self.data(&record.data);
        let length = self.out.len() - length_at - size_of::<u16>();
        let length = u16::try_from(length).unwrap_or(u16::MAX);
        if let Some(place) = self.out.get_mut(length_at..length_at + size_of::<u16>()) {
            place.copy_from_slice(&length.to_be_bytes());
        }
    }

    fn data(&mut self, data: &'a Data) {
        match data {
            Data::Ip(IpAddr::V4(address)) => self.out.extend_from_slice(&address.octets()),
            Data::Ip(IpAddr::V6(address)) => self.out.extend_from_slice(&address.octets()),
            Data::Cname(name) | Data::Ns(name) | Data::Ptr(name) => self.name(name, MAY_POINT),
            Data::Srv {
                weight,
                port,
                target,
            } => {
                for number in [SRV_PRIORITY, *weight, *port] {
                    self.out.put_u16(number);
                }
                // RFC 2782 forbids compressing the target of an SRV record.
                self.name(target, NO_POINTER);
            }
            Data::Txt(text) => {
                if text.is_empty() {
                    self.out.push(0);
                }
                for chunk in text.as_bytes().chunks(STRING_BYTES_MAX) {
                    self.out.push(u8::try_from(chunk.len()).unwrap_or(u8::MAX));
                    self.out.extend_from_slice(chunk);
                }
            }
            Data::Soa {
                server,
                mailbox,
                numbers,
            } => {
                self.name(server, MAY_POINT);
                self.name(mailbox, MAY_POINT);
                for number in numbers {
                    self.out.put_u32(*number);
                }
            }
        }
    }

    /// Writes the OPT record. It echoes the client's subnet option, with a scope prefix length of 0
    /// unless the answer is valid only for that subnet.
    ///
    /// `payload_bytes` is the UDP size to announce. It is passed apart from the client's size in
    /// `edns`, because a question to a recursor clamps that size.
    pub fn edns(&mut self, payload_bytes: u16, flags: u32, edns: &Edns, is_for_subnet: bool) {
        // The name of an OPT record is the root, which is a single zero.
        self.out.push(0);
        self.out.put_u16(TYPE_OPT);
        self.out.put_u16(payload_bytes);
        self.out.put_u32(flags);
        let Some(subnet) = &edns.subnet else {
            return self.out.put_u16(0);
        };
        let length = u16::try_from(subnet.len()).unwrap_or(u16::MAX);
        self.out.put_u16(length + OPTION_HEAD_BYTES);
        self.out.put_u16(OPTION_SUBNET);
        self.out.put_u16(length);
        let start = self.out.len();
        self.out.extend_from_slice(subnet);
        if let Some(scope) = self.out.get_mut(start + SCOPE_PREFIX_OFFSET) {
            *scope = if is_for_subnet {
                subnet.get(SOURCE_PREFIX_OFFSET).copied().unwrap_or(0)
            } else {
                0
            };
        }
    }
}
