//! Profiles of this process, in the format that `go tool pprof` reads.
//!
//! Source: the specification `profile.proto` of the pprof project.

pub mod cpu;
pub mod threads;

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use protobuf::{CodedOutputStream, ProtobufResult};
use tribune_os::clock::unix_time;
use tribune_os::profile::Name;

/// A profile of one quantity, such as CPU time, broken down by call stack.
pub struct Profile {
    /// The name and the unit of the measured quantity, such as `("cpu", "nanoseconds")`.
    pub kind: (&'static str, &'static str),
    pub duration: Duration,
    /// Each sample is a stack of function names, innermost first, and the amount measured for it.
    pub samples: Vec<(Vec<Name>, u64)>,
}

impl Profile {
    /// Encodes the profile as a gzip-compressed protocol buffer.
    pub fn encode(&self) -> io::Result<Bytes> {
        let profile = message(|out| self.write_fields(out))?;
        gzip(&profile)
    }

    /// Writes the fields of a `Profile` message. The field numbers are from pprof's
    /// `profile.proto`.
    fn write_fields(&self, out: &mut CodedOutputStream<'_>) -> ProtobufResult<()> {
        const SAMPLE_TYPE: u32 = 1;
        const SAMPLE: u32 = 2;
        const MAPPING: u32 = 3;
        const LOCATION: u32 = 4;
        const FUNCTION: u32 = 5;
        const STRING_TABLE: u32 = 6;
        const START_TIME: u32 = 9;
        const DURATION: u32 = 10;

        let mut strings = vec!["", self.kind.0, self.kind.1];
        // A name's index in the string table also serves as the id of its function and of its
        // location.
        let mut ids = BTreeMap::new();

        // The sample type's name and unit are entries 1 and 2 of the string table.
        out.write_bytes(SAMPLE_TYPE, &numbers([(1, 1), (2, 2)])?)?;

        // Within a sample, field 1 holds the location ids of its stack, and field 2 its value.
        for (stack, amount) in &self.samples {
            let mut fields = Vec::new();
            for name in stack {
                let id = ids.entry(name).or_insert_with(|| {
                    strings.push(name);
                    strings.len() as u64 - 1
                });
                fields.push((1, *id));
            }
            fields.push((2, *amount));
            out.write_bytes(SAMPLE, &numbers(fields)?)?;
        }

        // There is a single mapping, with an id (1) and with `has_functions` (7) set. That tells
        // pprof that the profile already contains the function names.
        out.write_bytes(MAPPING, &numbers([(1, 1), (7, 1)])?)?;

        // Each name gets a location and a function. A location has an id (1), a mapping id (2) and
        // a line (4), which holds the function's id (1). A function has an id (1) and a name (2).
        // Concatenating encoded fields gives one message with all of them.
        for &id in ids.values() {
            let line = message(|out| out.write_bytes(4, &numbers([(1, id)])?))?;
            out.write_bytes(LOCATION, &[numbers([(1, id), (2, 1)])?, line].concat())?;
            out.write_bytes(FUNCTION, &numbers([(1, id), (2, id)])?)?;
        }

        for string in &strings {
            out.write_string(STRING_TABLE, string)?;
        }
        out.write_uint64(START_TIME, nanos(unix_time().saturating_sub(self.duration)))?;
        out.write_uint64(DURATION, nanos(self.duration))
    }

    /// Renders the profile as readable text, with one line per sample.
    pub fn text(&self) -> String {
        let unit = self.kind.1;
        let line = |(stack, amount): &(Vec<Name>, u64)| {
            format!("{amount} {unit}\t{}\n", stack.join(" < "))
        };
        self.samples.iter().map(line).collect()
    }
}

fn gzip(bytes: &[u8]) -> io::Result<Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes)?;
    encoder.finish().map(Bytes::from)
}

fn nanos(time: Duration) -> u64 {
    time.as_nanos().try_into().unwrap_or_default()
}

fn message(
    write: impl FnOnce(&mut CodedOutputStream<'_>) -> ProtobufResult<()>,
) -> ProtobufResult<Vec<u8>> {
    let mut bytes = Vec::new();
    {
        let mut out = CodedOutputStream::vec(&mut bytes);
        write(&mut out)?;
        out.flush()?;
    }
    Ok(bytes)
}

/// Encodes a protobuf message that consists only of integer fields, given as field number and
/// value.
fn numbers(fields: impl IntoIterator<Item = (u32, u64)>) -> ProtobufResult<Vec<u8>> {
    message(|out| {
        for (field, value) in fields {
            out.write_uint64(field, value)?;
        }
        Ok(())
    })
}
