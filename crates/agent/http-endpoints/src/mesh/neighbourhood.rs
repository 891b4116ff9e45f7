//! Reads the part of the catalog that the page of one service needs, so that its cost follows the
//! neighbours of that service. It waits for no change.
//!
//! Invariant: a part may have more instances than were asked for, but never fewer.

use tribune_cluster::shared_answer::Rows;
use tribune_cluster::{ClusterError, Read};
use tribune_http_api::options::Options;
use tribune_http_api::{Api, HttpError};
use tribune_ordering::CollectOrdered as _;
use tribune_state::catalog::{Instance, Neighbourhood};
use tribune_state::{ServiceName, query};

pub(super) struct CatalogPart {
    pub instances: Rows<Vec<Instance>>,
    is_whole: bool,
}

impl CatalogPart {
    /// Without a neighbourhood, this reads all instances.
    pub async fn read(
        api: &Api,
        wanted: Option<Neighbourhood>,
        options: &Options,
    ) -> Result<CatalogPart, HttpError> {
        let at_once = Options {
            read: Read {
                wait: None,
                ..options.read.clone()
            },
            ..*options
        };
        if let Some(part) = wanted.map(query::neighbourhood) {
            match api.read(part, &at_once).await {
                Err(error) if may_be_earlier_server(&error) => {}
                answer => {
                    return Ok(CatalogPart {
                        instances: answer?,
                        is_whole: false,
                    });
                }
            }
        }
        let instances = api.read(query::all_instances(), &at_once).await?;
        Ok(CatalogPart {
            instances,
            is_whole: true,
        })
    }

    /// The part with these services and their sidecars. The whole catalog is not read again.
    pub async fn with_services(
        &self,
        api: &Api,
        names: Vec<&str>,
        options: &Options,
    ) -> Result<CatalogPart, HttpError> {
        if self.is_whole {
            return Ok(CatalogPart {
                instances: self.instances.share(),
                is_whole: true,
            });
        }
        let services = names.into_iter().map(ServiceName::from).collect_set();
        CatalogPart::read(
            api,
            Some(Neighbourhood {
                services,
                has_callers: false,
            }),
            options,
        )
        .await
    }

    /// True if access control has left instances out.
    pub fn is_filtered(&self) -> bool {
        self.instances.shared().answer().is_filtered
    }
}

/// A follower with a stalled disk reports `AnswerTooLong` if its leader cannot decode the query.
fn may_be_earlier_server(error: &HttpError) -> bool {
    [ClusterError::UnknownRequest, ClusterError::AnswerTooLong]
        .map(HttpError::from)
        .contains(error)
}
