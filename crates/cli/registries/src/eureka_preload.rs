//! `eureka preload`: copies the instances of a running Eureka server to Tribune.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::outside::encoded;
use tribune_registry::lenient;

use crate::preload::{self, CA_FLAG, Copier, Defaults, ONCE_FLAG, Servers, TOKEN_FLAG};
use crate::server::{Call, Server, ServerError};

pub const COMMAND: Command = Command {
    name: "eureka preload",
    synopsis: "Copies the instances of a Eureka server to Tribune",
    arguments: "[options]",
    help: "
Registers every instance of a running Eureka server with Tribune, and keeps
the copies up to date until you stop it. Applications that have moved to
Tribune then still find those that have not.

    $ {program} eureka preload -from=http://eureka.example:8761/eureka
",
    flags: &[
        Flag::text(
            "from",
            "URL of the Eureka server, as in defaultZone. Its password can be in EUREKA_PASSWORD.",
        ),
        Flag::text(
            "to",
            "URL of Tribune's port for Eureka. The default is http://127.0.0.1:8761/eureka.",
        ),
        TOKEN_FLAG,
        CA_FLAG,
        ONCE_FLAG,
    ],
    run: Run::Flags(run),
    ..Command::LOCAL
};

const DEFAULTS: Defaults = Defaults {
    path: "/eureka",
    tribune_address: "127.0.0.1:8761",
    password_variable: "EUREKA_PASSWORD",
};
const NO_OVERRIDE: &str = "UNKNOWN";

#[derive(Deserialize)]
struct Listing {
    applications: Applications,
}

#[derive(Deserialize)]
struct Applications {
    #[serde(default)]
    application: Vec<Application>,
}

#[derive(Deserialize)]
struct Application {
    #[serde(default)]
    instance: Vec<Instance>,
}

/// An instance, with the fields that this command needs. The others are passed on as they are.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Instance {
    app: String,
    #[serde(default)]
    instance_id: String,
    host_name: String,
    status: String,
    #[serde(default = "no_override", alias = "overriddenstatus")]
    overridden_status: String,
    #[serde(default, deserialize_with = "lenient::parsed")]
    last_dirty_timestamp: u64,
    #[serde(flatten)]
    other: Map<String, Json>,
}

#[derive(Serialize, Deserialize)]
struct Envelope {
    instance: Instance,
}

struct EurekaCopier {
    servers: Servers,
    /// The last copy of each instance, by its path.
    copied: RefCell<HashMap<String, Instance>>,
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let copier = EurekaCopier {
        servers: Servers::of(console, flags, &DEFAULTS)?,
        copied: RefCell::default(),
    };
    preload::run(console, flags, copier)
}

impl Copier for EurekaCopier {
    type Instance = Instance;

    async fn list(&mut self) -> Result<Vec<Instance>, ServerError> {
        let old = &self.servers.old;
        let listing: Listing = old.json(call(old, Method::GET, "apps/".to_owned())).await?;
        let applications = listing.applications.application;
        let mut instances: Vec<Instance> = applications
            .into_iter()
            .flat_map(|application| application.instance)
            .collect();
        for instance in &mut instances {
            instance.mark_as_copy();
        }
        self.remove_vanished(&instances).await;
        Ok(instances)
    }

    async fn copy(&self, instance: &Instance) -> Result<(), ServerError> {
        let tribune = &self.servers.tribune;
        let path = instance.path();
        let earlier = self.copied.borrow().get(&path).cloned();
        if let Some(earlier) = earlier {
            if earlier.has_same_state(instance) {
                match tribune.send(call(tribune, Method::PUT, path.clone())).await {
                    Err(error) if error.is_not_found() => {}
                    renewed => return renewed.map(drop),
                }
            } else if earlier.overridden_status != instance.overridden_status {
                // A registration cannot replace or remove an override.
                let removal = format!("{path}/status");
                let _ = tribune.send(call(tribune, Method::DELETE, removal)).await;
            }
        }
        // If the application has registered with Tribune since, its newer description stays.
        let envelope = Envelope {
            instance: instance.clone(),
        };
        let registration = Call {
            content_type: "application/json",
            body: serde_json::to_string(&envelope).unwrap_or_default(),
            ..call(
                tribune,
                Method::POST,
                format!("apps/{}", encoded(&instance.app)),
            )
        };
        tribune.send(registration).await?;
        self.copied.borrow_mut().insert(path, envelope.instance);
        Ok(())
    }
}

impl EurekaCopier {
    /// Deregisters the copies of instances that the old server has dropped. If that fails, they
    /// leave when their leases end.
    async fn remove_vanished(&self, listed: &[Instance]) {
        let paths: HashSet<String> = listed.iter().map(Instance::path).collect();
        let vanished: Vec<_> = self
            .copied
            .borrow_mut()
            .extract_if(|path, _| !paths.contains(path))
            .collect();
        let tribune = &self.servers.tribune;
        for (path, copy) in vanished {
            let read = call(tribune, Method::GET, path.clone());
            let is_still_the_copy = tribune.json(read).await.is_ok_and(|found: Envelope| {
                found.instance.last_dirty_timestamp == copy.last_dirty_timestamp
            });
            if is_still_the_copy {
                let _ = tribune.send(call(tribune, Method::DELETE, path)).await;
            }
        }
    }
}

impl Instance {
    /// Makes the description older than the application's own. The application's first heartbeat to
    /// Tribune then makes it register, and its registration replaces the copy.
    fn mark_as_copy(&mut self) {
        self.last_dirty_timestamp = self.last_dirty_timestamp.saturating_sub(1).max(1);
    }

    fn path(&self) -> String {
        let id = match self.instance_id.as_str() {
            "" => &self.host_name,
            id => id,
        };
        format!("apps/{}/{}", encoded(&self.app), encoded(id))
    }

    fn has_same_state(&self, other: &Instance) -> bool {
        self.status == other.status
            && self.overridden_status == other.overridden_status
            && self.last_dirty_timestamp == other.last_dirty_timestamp
            && self.other.get("metadata") == other.other.get("metadata")
    }
}

fn call(server: &Server, method: Method, path: String) -> Call {
    let authorization = if server.password.is_empty() {
        String::new()
    } else {
        let credentials = format!("{}:{}", server.user, server.password);
        format!("Basic {}", STANDARD.encode(credentials))
    };
    Call {
        method,
        path,
        authorization,
        ..Call::default()
    }
}

fn no_override() -> String {
    NO_OVERRIDE.to_owned()
}
