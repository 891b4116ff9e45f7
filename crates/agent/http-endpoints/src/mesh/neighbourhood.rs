//! Reads only the part of the catalog that is needed to show one service, so that the cost depends
//! on the number of its neighbours and not on the size of the catalog. These reads never block.
//!
//! Invariant: a part may contain more instances than were asked for, but never fewer.

use tribune_cluster::Read;
use tribune_cluster::shared_answer::Rows;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, HttpError};
use tribune_ordering::CollectOrdered as _;
use tribune_state::catalog::{Instance, Neighbourhood};
use tribune_state::{ServiceName, query};

/// The service instances that were read from the catalog for one HTTP request. Usually these are
/// only the instances of the services that the request needs. They are all instances in the catalog
/// if the request needs all, or if the server is too old to read a subset.
pub(super) struct CatalogPart {
    pub instances: Rows<Vec<Instance>>,
    /// True if `instances` has all instances of the catalog.
    is_whole: bool,
}

impl CatalogPart {
    /// Reads the instances and mesh endpoints of the services that `wanted` selects. Reads all
    /// instances if `wanted` is `None`, or if the server is too old to support the query.
    pub async fn read(
        api: &Api,
        wanted: Option<Neighbourhood>,
        options: &Options,
    ) -> Result<CatalogPart, HttpError> {
        let non_blocking = Options {
            read: Read {
                wait: None,
                ..options.read.clone()
            },
            ..*options
        };
        if let Some(wanted) = wanted {
            match api.read(query::neighbourhood(wanted), &non_blocking).await {
                // A server that runs an older version of Tribune does not know the query for a part
                // of the catalog. Read the whole catalog below instead.
                Err(error) if may_be_earlier_server(&error) => {}
                answer => {
                    return Ok(CatalogPart {
                        instances: answer?,
                        is_whole: false,
                    });
                }
            }
        }
        let instances = api.read(query::all_instances(), &non_blocking).await?;
        Ok(CatalogPart {
            instances,
            is_whole: true,
        })
    }

    /// Reads the part of the catalog with the given services and their sidecars. If `self` already
    /// holds the whole catalog, it is reused.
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
        let wanted = Neighbourhood {
            services,
            has_callers: false,
        };
        CatalogPart::read(api, Some(wanted), options).await
    }

    /// Returns true if `instances` is incomplete because the caller's ACL token may not read some
    /// of them.
    pub fn is_filtered(&self) -> bool {
        self.instances.shared().answer().is_filtered
    }
}

/// Returns true if `error` may mean that a server runs an older version of Tribune, which does not
/// know the query that was sent.
///
/// `error.unsupported` is set for the errors `UnknownRequest` and `AnswerTooLong`. The second one
/// counts too, because it is ambiguous. A follower that forwards a query gets the same empty reply
/// whether the result is too long or the leader does not know the query. The follower may report
/// either case as `AnswerTooLong`.
fn may_be_earlier_server(error: &HttpError) -> bool {
    error.unsupported.is_some()
}
