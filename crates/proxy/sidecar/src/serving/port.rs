//! One address on which the proxy listens, or tries to: opens it, tests it, and closes it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tribune_balancer::proxy::{Proxy, Rules};
use tribune_base::task::{Task, boxed, spawn_blocking};
use tribune_mesh_model::plan::{self, Plan};
use tribune_mesh_model::stream::NOTE_CANNOT_LISTEN;
use tribune_reporting::{Failure, PortTest, cause_of_listen};

use crate::probe::{PORT_PURPOSE, PortState};
use crate::serving::listener::{Listener, VirtualHosts};

pub(crate) struct Port {
    pub address: String,
    listener: Arc<Listener>,
    /// `None` while the port cannot be opened.
    open: Option<OpenPort>,
    /// The reason why the port cannot be opened.
    pub fault: Option<Failure>,
    /// True once the port has stopped accepting connections for good, because the proxy's service
    /// was deregistered. Its open connections continue. If the service is registered again, a new
    /// `Port` takes over the address.
    pub is_draining: bool,
}

struct OpenPort {
    /// Notices if a firewall blocks the port. It is `None` once the port is draining.
    test: Option<PortTest>,
    balancer: Proxy,
}

impl Port {
    pub fn unopened(address: String, listener: Arc<Listener>) -> Port {
        Port {
            address,
            listener,
            open: None,
            fault: None,
            is_draining: false,
        }
    }

    pub fn awaits_opening(&self) -> bool {
        self.open.is_none() && !self.is_draining
    }

    /// Tries to listen, and returns true if that has succeeded. Otherwise `fault` has the reason.
    pub fn open(&mut self, plan: &Plan, threads: usize) -> bool {
        let address = &self.address;
        let purpose = self.listener.purpose();
        let monitor = &self.listener.monitor;
        match self.listen(plan, threads) {
            Ok(balancer) => {
                tracing::info!(
                    proxy = monitor.proxy,
                    address,
                    role = purpose,
                    "the proxy is listening"
                );
                let tested = tribune_reporting::Port::Tcp(balancer.address());
                let test = Some(PortTest::start_untracked(tested, PORT_PURPOSE));
                self.open = Some(OpenPort { test, balancer });
                self.fault = None;
            }
            Err(error) => {
                let reason = &error.to_string();
                monitor.warn("cannot listen: the proxy will retry", address, reason);
                let text = format!("{NOTE_CANNOT_LISTEN} {address} ({purpose}): {reason}");
                self.fault = Some(Failure::new(cause_of_listen(&error), &text));
            }
        }
        self.open.is_some()
    }

    fn listen(&self, plan: &Plan, threads: usize) -> io::Result<Proxy> {
        let socket = match self.address.parse() {
            // A socket on `::` also serves IPv4, regardless of the system's default.
            Ok(address @ SocketAddr::V6(_)) => tribune_os::net::sockets::listen(address)?,
            _ => tribune_os::net::sockets::listen_at(&*self.address)?,
        };
        Proxy::start(rules(plan, &self.listener), &socket, threads)
    }

    /// Applies a new `plan` to this port. `listener_plan` is the plan's listener with this port's
    /// address.
    pub fn update(
        &mut self,
        plan: &Plan,
        listener_plan: &plan::Listener,
        virtual_hosts: Arc<VirtualHosts>,
    ) {
        self.listener.virtual_hosts.send_replace(virtual_hosts);
        let begins_to_drain = listener_plan.is_draining && !self.is_draining;
        self.is_draining |= listener_plan.is_draining;
        let Some(open) = &mut self.open else {
            return;
        };
        open.balancer.change(rules(plan, &self.listener));
        if begins_to_drain {
            open.stop_accepting();
            tracing::info!(
                proxy = self.listener.monitor.proxy,
                address = self.address,
                "the proxy's service is not registered: it has closed this port, and finishes the \
                 open connections"
            );
        }
    }

    pub fn state(&self) -> PortState {
        match &self.open {
            Some(open) => PortState {
                socket: Some(open.balancer.address()),
                failure: open.test.as_ref().and_then(PortTest::failure),
            },
            None => PortState {
                socket: None,
                failure: self.fault.clone(),
            },
        }
    }

    pub fn has_drained(&self) -> bool {
        let open = self.open.as_ref();
        self.is_draining && open.is_none_or(|open| open.balancer.has_ended())
    }

    /// Stops accepting connections at once. The returned task completes after the last request.
    pub fn close(mut self) -> Task {
        if let Some(open) = &mut self.open {
            open.stop_accepting();
        }
        boxed(async { drop(spawn_blocking(move || drop(self)).await) })
    }
}

impl OpenPort {
    fn stop_accepting(&mut self) {
        self.test = None;
        self.balancer.stop_accepting();
    }
}

fn rules(plan: &Plan, listener: &Arc<Listener>) -> Rules {
    Rules::of_acceptor(listener.clone(), plan.limits, plan.trusted_proxies.clone())
}
