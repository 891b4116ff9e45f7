//! The SOA record of the agent's domain.

use crate::Source;
use crate::wire::{Data, Name, Record, Reply};

/// Builds the SOA record. Returns `None` if the domain is too long for the names in the record.
pub fn soa(source: &Source, domain: &str) -> Option<Record> {
    let dns = &source.config.dns;
    let zone = domain.to_lowercase();
    Some(Record {
        owner: Name::parse(&zone)?,
        ttl_s: dns.soa_min_ttl_s,
        data: Data::Soa {
            server: Name::parse(&format!("ns.{zone}"))?,
            mailbox: Name::parse(&format!("hostmaster.{zone}"))?,
            numbers: [
                source.unix_s,
                dns.soa_refresh_s,
                dns.soa_retry_s,
                dns.soa_expire_s,
                dns.soa_min_ttl_s,
            ],
        },
    })
}

/// Builds the answer to an SOA question. `servers` are the NS records, each with its glue records.
pub fn soa_reply(source: &Source, domain: &str, servers: Vec<(Record, Vec<Record>)>) -> Reply {
    let (authority, glue): (_, Vec<_>) = servers.into_iter().unzip();
    let additional = glue.into_iter().flatten().collect();
    Reply {
        authority,
        additional,
        ..Reply::of(soa(source, domain))
    }
}
