//! Finds out what an xDS client without a sidecar proxy may read: its permissions, and the names of
//! the services that it can list.
//!
//! Each result (a `Readable`) carries a future for the next one, which completes after the
//! permissions or the services have changed.

use std::future::pending;

use tribune_base::task::{Task, boxed};
use tribune_mesh_rules::proxy_plan::DirectName;
use tribune_state::acl::{Access, Resource};
use tribune_state::{Caller, Permissions, query};

use crate::topics::service_names_change;
use crate::{ControlError, MeshControl};

/// What a proxyless xDS client (an application that gets its mesh configuration directly from the
/// agent) is allowed to read: its ACL permissions, and the services that it can list.
pub struct Readable {
    permissions: Permissions,
    /// The service names in the catalog, or `None` if the client has not asked for the list.
    pub services: Option<Vec<String>>,
    /// A future that waits until the client's ACL permissions or the list of services in the
    /// catalog may have changed. It then reads both again, and returns them as a new instance of
    /// this struct.
    next: Task<Result<Readable, ControlError>>,
}

impl Readable {
    /// Checks that the client may read the service that the xDS resource `name` refers to.
    ///
    /// # Errors
    /// Fails if the client lacks that permission.
    pub fn require(&self, name: &str) -> Result<(), ControlError> {
        let service = DirectName::parse(name).service;
        Ok(self.permissions.require(Resource::Service.read(service))?)
    }

    /// A `Readable` holds an xDS client's ACL permissions and the services that it may list. This
    /// returns a future that waits until either may have changed, and then yields a new `Readable`
    /// with the current data.
    ///
    /// The future is moved out of `self`. A second call therefore returns a future that never
    /// completes.
    pub fn take_next(&mut self) -> Task<Result<Readable, ControlError>> {
        std::mem::replace(&mut self.next, boxed(pending()))
    }
}

/// Reads the caller's permissions, and also the service names if `lists_services` is true.
///
/// # Errors
/// Fails unless the caller's token can read at least one service and at least one node.
pub fn readable(
    control: MeshControl,
    caller: Caller,
    lists_services: bool,
) -> Task<Result<Readable, ControlError>> {
    boxed(async move {
        // Fetch the token's permissions from a server instead of trusting the cache. The client may
        // be retrying after a denial, and its token may have been given the missing permission
        // since.
        control.renew_permissions(&caller).await;
        read_with_cached_permissions(control, caller, lists_services).await
    })
}

fn read_with_cached_permissions(
    control: MeshControl,
    caller: Caller,
    lists_services: bool,
) -> Task<Result<Readable, ControlError>> {
    boxed(async move {
        let permissions = control.permissions(&caller).await?;
        for resource in [Resource::Service, Resource::Node] {
            if !permissions.allows_any(resource, Access::Read) {
                return Err(permissions.denial(resource.read("")).into());
            }
        }
        let mut services = None;
        // If the client has not asked for the list of services, changes to that list do not matter,
        // so use a future that never completes.
        let mut services_changed = boxed(pending());
        if lists_services {
            let listed = control.read(&caller, query::services()).await?;
            services_changed = service_names_change(&control, &caller, listed.shared());
            let names = listed.keys().map(ToString::to_string);
            services = Some(names.filter(|name| is_listed(name)).collect());
        }
        let permissions_changed = control.permissions_change(caller.clone(), permissions.clone());
        let next = boxed(async move {
            tokio::select! {
                () = permissions_changed => {}
                () = services_changed => {}
            }
            read_with_cached_permissions(control, caller, lists_services).await
        });
        Ok(Readable {
            permissions,
            services,
            next,
        })
    })
}

/// Whether a service is included in the list of services that an xDS client without a sidecar gets.
/// Sidecar proxies are left out, and so are names that are too long or have a special meaning in an
/// xDS resource name.
fn is_listed(name: &str) -> bool {
    const BYTES_MAX: usize = 255;
    name.len() <= BYTES_MAX
        && name != "local_agent"
        && !name.ends_with("-sidecar-proxy")
        && !name.contains(['/', '@', '*'])
}
