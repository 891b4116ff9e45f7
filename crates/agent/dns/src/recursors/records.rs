//! Reads the addresses, and the aliases that lead to them, out of a recursor's answer.

use super::super::request::{read_question, read_u16};
use super::super::wire::{Data, HEADER_BYTES, Name, Record, TYPE_A, TYPE_AAAA, TYPE_CNAME};

/// Returns the A, AAAA and CNAME records of the answer section, up to the first malformed record.
pub fn addresses(message: &[u8]) -> Vec<Record> {
    let mut found = Vec::new();
    let _ = read(message, &mut found);
    found
}

/// Appends the answer's records to `found`. Returns `None` if it stopped at a malformed record.
fn read(message: &[u8], found: &mut Vec<Record>) -> Option<()> {
    let mut counts = message.get(4..)?;
    let mut rest = message.get(HEADER_BYTES..)?;
    let questions = read_u16(&mut counts)?;
    let answers = read_u16(&mut counts)?;
    for _ in 0..questions {
        read_question(&mut rest)?;
    }
    for _ in 0..answers {
        let owner = Name::read(&mut rest, message)?;
        let record_type = read_u16(&mut rest)?;
        let _class = read_u16(&mut rest)?;
        let ttl_s = u32::from_be_bytes(rest.split_off(..4)?.try_into().ok()?);
        let length = read_u16(&mut rest)?;
        let mut data = rest.split_off(..usize::from(length))?;
        let data = match record_type {
            TYPE_A => Data::Ip(<[u8; 4]>::try_from(data).ok()?.into()),
            TYPE_AAAA => Data::Ip(<[u8; 16]>::try_from(data).ok()?.into()),
            TYPE_CNAME => Data::Cname(Name::read(&mut data, message)?),
            _ => continue,
        };
        found.push(Record { owner, ttl_s, data });
    }
    Some(())
}
