//! Publishes the TXT records with which a load balancer proves control of a domain to an ACME CA
//! (the DNS-01 challenge), and waits until they are visible. See ADR 47.
//!
//! This crate keeps no state. Which records exist, and who removes them, is up to `tribune_acme`.
//!
//! Invariant: a provider's secret is read from its file for each change, and is sent only to that
//! provider. It is part of no error.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod error;
mod exchange;
mod message;
#[cfg(test)]
mod mock_server;
mod program;
mod propagation;
mod resolver;
mod rfc2136;
mod tsig;
mod tsig_key;

use std::time::Duration;

use tokio::time::{sleep, timeout};
use tribune_acme::{DnsFailure, DnsSolver, TxtRecord};
use tribune_base::task::BoxFuture;
use tribune_cloud::{TxtAction, TxtChange};
use tribune_routes::settings::{DnsProvider, DnsSettings};

pub use self::error::DnsError;
use self::resolver::Resolver;
use self::tsig_key::TsigKey;

/// The time limit for one change at a provider, including the wait until the provider reports it as
/// done.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(240);
/// The time limit for following all CNAME records of a name.
const ALIASES_TIME_MAX: Duration = Duration::from_secs(60);

/// Publishes TXT records through the provider that a `dns` block names.
pub struct Providers;

impl Providers {
    /// Checks that the files of a `dns` block can be used. It sends no request.
    ///
    /// # Errors
    /// If the file with the provider's secret is unreadable or malformed.
    pub fn check(settings: &DnsSettings) -> Result<(), DnsError> {
        match &settings.provider {
            DnsProvider::Rfc2136(server) => drop(TsigKey::read(server)?),
            DnsProvider::Program(_) => {}
            DnsProvider::Cloudflare(api) => tribune_cloud::check_cloudflare(api)?,
            DnsProvider::Route53(api) => tribune_cloud::check_route53(api)?,
            DnsProvider::GoogleCloud(api) => tribune_cloud::check_cloud_dns(api)?,
        }
        Ok(())
    }
}

impl DnsSolver for Providers {
    fn record_name<'a>(
        &'a self,
        settings: &'a DnsSettings,
        name: &'a str,
    ) -> BoxFuture<'a, Result<String, DnsFailure>> {
        Box::pin(async move {
            if !settings.follows_cnames {
                return Ok(name.to_owned());
            }
            let resolver = Resolver::new(&settings.resolvers)?;
            Ok(within(
                ALIASES_TIME_MAX,
                "following the CNAME records",
                resolver.final_name(name),
            )
            .await?)
        })
    }

    fn publish<'a>(
        &'a self,
        settings: &'a DnsSettings,
        record: &'a TxtRecord,
    ) -> BoxFuture<'a, Result<(), DnsFailure>> {
        Box::pin(async move {
            change(&settings.provider, TxtAction::Add, record).await?;
            if settings.propagation.is_checked {
                let resolver = Resolver::new(&settings.resolvers)?;
                propagation::wait(&resolver, record, settings.propagation.timeout).await?;
            }
            sleep(settings.propagation.delay).await;
            Ok(())
        })
    }

    fn remove<'a>(
        &'a self,
        settings: &'a DnsSettings,
        record: &'a TxtRecord,
    ) -> BoxFuture<'a, Result<(), DnsFailure>> {
        Box::pin(async move { Ok(change(&settings.provider, TxtAction::Remove, record).await?) })
    }
}

async fn change(
    provider: &DnsProvider,
    action: TxtAction,
    record: &TxtRecord,
) -> Result<(), DnsError> {
    let change = TxtChange {
        action,
        name: &record.name,
        value: &record.value,
    };
    let work = async {
        match provider {
            DnsProvider::Rfc2136(server) => rfc2136::update(server, change).await?,
            DnsProvider::Program(program) => program::run(program, change).await?,
            DnsProvider::Cloudflare(api) => tribune_cloud::change_cloudflare(api, change).await?,
            DnsProvider::Route53(api) => tribune_cloud::change_route53(api, change).await?,
            DnsProvider::GoogleCloud(api) => tribune_cloud::change_cloud_dns(api, change).await?,
        }
        Ok(())
    };
    within(CHANGE_TIME_MAX, "changing the TXT record", work).await
}

async fn within<T>(
    time_max: Duration,
    action: &'static str,
    work: impl Future<Output = Result<T, DnsError>>,
) -> Result<T, DnsError> {
    let outcome = timeout(time_max, work).await;
    outcome.unwrap_or(Err(DnsError::Timeout { action, time_max }))
}
