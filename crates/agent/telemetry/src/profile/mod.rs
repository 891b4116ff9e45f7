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

/// Amounts of one kind, by their place.
pub struct Profile {
    /// What is counted, and its unit.
    pub kind: (&'static str, &'static str),
    pub duration: Duration,
    /// Each has its stack of names, the innermost first.
    pub samples: Vec<(Vec<Name>, u64)>,
}

impl Profile {
    /// The compressed protocol buffer. The numbers are the field numbers from the specification.
    pub fn encode(&self) -> io::Result<Bytes> {
        let mut texts = vec!["", self.kind.0, self.kind.1];
        // The position of a name in the texts is also the id of its function and its location.
        let mut ids = BTreeMap::new();
        let profile = message(|out| {
            out.write_bytes(1, &numbers([(1, 1), (2, 2)])?)?;
            for (stack, amount) in &self.samples {
                let locations = stack.iter().map(|name| {
                    let id = ids.entry(name).or_insert_with(|| {
                        texts.push(name);
                        texts.len() as u64 - 1
                    });
                    (1, *id)
                });
                out.write_bytes(2, &numbers(locations.chain([(2, *amount)]))?)?;
            }
            // One mapping says that the functions have their names.
            out.write_bytes(3, &numbers([(1, 1), (7, 1)])?)?;
            for &id in ids.values() {
                let line = message(|out| out.write_bytes(4, &numbers([(1, id)])?))?;
                out.write_bytes(4, &[numbers([(1, id), (2, 1)])?, line].concat())?;
                out.write_bytes(5, &numbers([(1, id), (2, id)])?)?;
            }
            texts
                .iter()
                .try_for_each(|text| out.write_string(6, text))?;
            out.write_uint64(9, nanos(unix_time().saturating_sub(self.duration)))?;
            out.write_uint64(10, nanos(self.duration))
        });
        gzip(&profile?)
    }

    /// The same for people: one line for each sample.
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

/// A message of fields and their values.
fn numbers(fields: impl IntoIterator<Item = (u32, u64)>) -> ProtobufResult<Vec<u8>> {
    message(|out| {
        fields
            .into_iter()
            .try_for_each(|(field, value)| out.write_uint64(field, value))
    })
}
