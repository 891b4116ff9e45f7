//! Reads the addresses, and the aliases that lead to them, out of a DNS server's answer.

use super::super::request::{read_question, read_u16};
use super::super::wire::{
    Data, HEADER_BYTES, Name, Record, TYPE_A, TYPE_AAAA, TYPE_CNAME, TYPE_SRV,
};

/// Returns the A, AAAA and CNAME records of the answer section, up to the first malformed record.
pub fn addresses(message: &[u8]) -> Vec<Record> {
    let mut found = Vec::new();
    let _ = read(message, Sections::Answer, &mut found);
    found.retain(|record| !matches!(record.data, Data::Srv { .. }));
    found
}

/// Returns the A, AAAA, CNAME and SRV records of all sections, up to the first malformed record.
pub fn all(message: &[u8]) -> Vec<Record> {
    let mut found = Vec::new();
    let _ = read(message, Sections::All, &mut found);
    found
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sections {
    Answer,
    All,
}

/// Appends the answer's records to `found`. Returns `None` if it stopped at a malformed record.
fn read(message: &[u8], sections: Sections, found: &mut Vec<Record>) -> Option<()> {
    let mut counts = message.get(4..)?;
    let mut rest = message.get(HEADER_BYTES..)?;
    let questions = read_u16(&mut counts)?;
    let mut records = usize::from(read_u16(&mut counts)?);
    if sections == Sections::All {
        let authorities = read_u16(&mut counts)?;
        let additionals = read_u16(&mut counts)?;
        records += usize::from(authorities) + usize::from(additionals);
    }
    for _ in 0..questions {
        read_question(&mut rest)?;
    }
    for _ in 0..records {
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
            TYPE_SRV => {
                let _priority = read_u16(&mut data)?;
                Data::Srv {
                    weight: read_u16(&mut data)?,
                    port: read_u16(&mut data)?,
                    target: Name::read(&mut data, message)?,
                }
            }
            _ => continue,
        };
        found.push(Record { owner, ttl_s, data });
    }
    Some(())
}
