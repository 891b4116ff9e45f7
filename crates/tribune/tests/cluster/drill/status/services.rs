//! The applications of the drill. `shop` and `blog` are behind the front doors, and `web` calls
//! `api` through the mesh. Each instance is a small web server with a health check.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tribune_testkit::wait_until;

use super::cluster::{CLIENT_AGENTS, Cluster, Host, Program, Role, Token, call_api};

pub const PUBLIC_SERVICES: [&str; 2] = ["shop", "blog"];
pub const CALLER: &str = "web";
pub const CALLED: &str = "api";
/// The host of the only instance of [`CALLER`], and the port at which it reaches [`CALLED`].
pub const CALLER_HOST: Host = CLIENT_AGENTS[2];
pub const UPSTREAM_PORT: u16 = 9191;
/// An instance adds its number to these.
const APPLICATION_PORTS: u16 = 10_000;
const SIDECAR_PORTS: u16 = 21_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Instance {
    pub service: &'static str,
    pub host: Host,
    number: u16,
}

impl Instance {
    /// The instance's id in the catalog, and the name of its application's process.
    pub fn id(self) -> String {
        format!("{}-{}", self.service, self.number)
    }

    fn sidecar_name(self) -> String {
        format!("{}-sidecar", self.id())
    }

    fn is_in_mesh(self) -> bool {
        !PUBLIC_SERVICES.contains(&self.service)
    }

    /// An application in the mesh listens only on the loopback address.
    fn address(self) -> SocketAddr {
        let port = APPLICATION_PORTS + self.number;
        if self.is_in_mesh() {
            (Ipv4Addr::LOCALHOST, port).into()
        } else {
            self.host.port(port)
        }
    }

    fn definition(self) -> Value {
        let mut definition = json!({
            "ID": self.id(),
            "Name": self.service,
            "Port": self.address().port(),
            "Check": {
                "HTTP": format!("http://{}/{}", self.address(), self.service),
                "Interval": "2s",
                "Timeout": "2s",
            },
        });
        if !self.is_in_mesh() {
            definition["Tags"] = json!([format!("urlprefix-/{}", self.service)]);
            return definition;
        }
        let mut proxy = json!({ "LocalServiceAddress": "127.0.0.1" });
        if self.service == CALLER {
            proxy["Upstreams"] =
                json!([{ "DestinationName": CALLED, "LocalBindPort": UPSTREAM_PORT }]);
        }
        let sidecar = json!({ "Port": SIDECAR_PORTS + self.number, "Proxy": proxy });
        definition["Connect"] = json!({ "SidecarService": sidecar });
        definition
    }

    pub fn await_application(self) -> Result<()> {
        let connect = || Ok(TcpStream::connect(self.address()).map(drop)?);
        wait_until(&format!("{} listens", self.id()), connect).map(drop)
    }

    /// Waits until the catalog shows the instance, and its sidecar, as healthy.
    pub fn await_healthy(self, cluster: &Cluster) -> Result<()> {
        let route = if self.is_in_mesh() {
            "connect"
        } else {
            "service"
        };
        let path = format!("health/{route}/{}?passing", self.service);
        wait_until(&format!("{} is healthy", self.id()), || {
            let rows = cluster.get(&path)?;
            let is_listed = rows.as_array().context("a list")?.iter().any(|row| {
                let service = &row["Service"];
                service["ID"] == self.id() || service["Proxy"]["DestinationServiceID"] == self.id()
            });
            ensure!(is_listed, "it is not among the healthy instances");
            Ok(())
        })
        .map(drop)
    }
}

#[derive(Default)]
pub struct Services {
    instances: Vec<Instance>,
    tokens: BTreeMap<&'static str, Token>,
    last_number: u16,
}

impl Services {
    /// Starts the first instances. `blog` gets only one, so that a single fault can take it down.
    pub fn start(cluster: &mut Cluster, mesh_protocol: &str) -> Result<Services> {
        let mut services = Services::default();
        fs::create_dir(cluster.path("pages"))?;
        for service in PUBLIC_SERVICES.into_iter().chain([CALLER, CALLED]) {
            fs::write(cluster.path("pages").join(service), service)?;
            services.replace_token(cluster, service)?;
        }
        let defaults =
            json!({ "Kind": "service-defaults", "Name": CALLED, "Protocol": mesh_protocol });
        cluster.put("config", &defaults)?;
        cluster.run(&format!("intention create {CALLER} {CALLED}"))?;

        let [first, second, third] = CLIENT_AGENTS;
        for (service, host) in [
            (CALLED, first),
            (CALLED, second),
            (CALLER, CALLER_HOST),
            ("shop", first),
            ("shop", third),
            ("blog", second),
        ] {
            services.add(cluster, service, host)?;
        }
        for instance in &services.instances {
            instance.await_healthy(cluster)?;
        }
        Ok(services)
    }

    pub fn instances(&self) -> &[Instance] {
        &self.instances
    }

    pub fn instances_of(&self, service: &str) -> Vec<Instance> {
        let all = self.instances.iter().copied();
        all.filter(|instance| instance.service == service).collect()
    }

    /// Creates the token for the next instances of a service, and returns the previous one.
    pub fn replace_token(
        &mut self,
        cluster: &Cluster,
        service: &'static str,
    ) -> Result<Option<Token>> {
        let identity = json!({ "ServiceIdentities": [{ "ServiceName": service }] });
        let token = cluster.create_token(&format!("service {service}"), identity)?;
        Ok(self.tokens.insert(service, token))
    }

    /// Starts an application, registers it once it listens, and starts its sidecar.
    pub fn add(
        &mut self,
        cluster: &mut Cluster,
        service: &'static str,
        host: Host,
    ) -> Result<Instance> {
        self.last_number += 1;
        let instance = Instance {
            service,
            host,
            number: self.last_number,
        };
        let address = instance.address();
        cluster.add(Program {
            name: instance.id(),
            host,
            role: Role::Application,
            service: Some(service),
            arguments: format!(
                "-m http.server --directory ../pages --bind {} {}",
                address.ip(),
                address.port()
            ),
        })?;
        instance.await_application()?;

        let token = &self.tokens[service].secret;
        let definition = instance.definition().to_string();
        call_api(host, token, "PUT", "agent/service/register", &definition)?;
        if instance.is_in_mesh() {
            let id = instance.id();
            fs::write(cluster.disk(host).join(format!("{id}.token")), token)?;
            cluster.add(Program {
                name: instance.sidecar_name(),
                host,
                role: Role::Sidecar,
                service: Some(service),
                arguments: format!("connect proxy -sidecar-for={id} -token-file={id}.token"),
            })?;
        }
        self.instances.push(instance);
        Ok(instance)
    }

    /// Deregisters an instance, and then stops its processes.
    pub fn remove(&mut self, cluster: &mut Cluster, instance: Instance) -> Result<()> {
        self.instances.retain(|other| *other != instance);
        let id = instance.id();
        let token = &self.tokens[instance.service].secret;
        let path = format!("agent/service/deregister/{id}");
        call_api(instance.host, token, "PUT", &path, "")?;
        wait_until(&format!("{id} has left the catalog"), || {
            let rows = cluster.get(&format!("catalog/service/{}", instance.service))?;
            let rows = rows.as_array().context("a list")?;
            ensure!(rows.iter().all(|row| row["ServiceID"] != id), "it is there");
            Ok(())
        })?;
        if instance.is_in_mesh() {
            cluster.remove(&instance.sidecar_name())?;
            fs::remove_file(cluster.disk(instance.host).join(format!("{id}.token")))?;
        }
        cluster.remove(&id)
    }
}
