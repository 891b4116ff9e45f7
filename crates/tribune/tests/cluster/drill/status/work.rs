//! The ordinary work of an operator, done as the manual describes it. None of it may raise an
//! alarm. It never stops the agent through which the operator works and `status` is asked.

use anyhow::{Result, ensure};
use serde_json::json;
use tribune_testkit::wait_until;

use super::clients;
use super::cluster::{CLIENT_AGENTS, Host, SERVERS};
use super::rounds::Session;
use super::services::{CALLED, CALLER, Instance, PUBLIC_SERVICES};

pub type Work = fn(&mut Session) -> Result<()>;

pub const WORK: &[(&str, Work)] = &[
    ("deploy", deploy),
    ("scale", scale),
    ("restart-application", restart_application),
    ("restart-agent", restart_agent),
    ("restart-server", restart_server),
    ("reload", reload),
    ("write-keys", write_keys),
    ("write-intentions", write_intentions),
    ("rotate-client-token", rotate_client_token),
    ("rotate-service-token", rotate_service_token),
    ("rotate-root", rotate_root),
    ("backup", backup),
];

/// The services whose instances come and go. The caller stays, because a client uses its sidecar.
const SCALED_SERVICES: [&str; 3] = [PUBLIC_SERVICES[0], PUBLIC_SERVICES[1], CALLED];

fn deploy(session: &mut Session) -> Result<()> {
    let service = session.rng.pick(&SCALED_SERVICES);
    replace_instances(session, service)
}

/// Starts a new instance for each old one, and removes the old ones once the new ones are healthy.
fn replace_instances(session: &mut Session, service: &'static str) -> Result<()> {
    let old = session.services.instances_of(service);
    let mut new = Vec::new();
    for instance in &old {
        let cluster = &mut session.cluster;
        new.push(session.services.add(cluster, service, instance.host)?);
    }
    for instance in new {
        instance.await_healthy(&session.cluster)?;
    }
    remove_instances(session, &old)
}

/// Adds an instance, and then removes a random one.
fn scale(session: &mut Session) -> Result<()> {
    let service = session.rng.pick(&SCALED_SERVICES);
    let host = session.rng.pick(&CLIENT_AGENTS);
    add_instance(session, service, host)?;
    let surplus = session.rng.pick(&session.services.instances_of(service));
    remove_instances(session, &[surplus])
}

/// Restarts the processes of a service one after the other. They stay registered.
fn restart_application(session: &mut Session) -> Result<()> {
    let service = session.rng.pick(&SCALED_SERVICES);
    let instances = session.services.instances_of(service);
    let mut spares = Vec::new();
    if let [only] = instances[..] {
        spares.push(add_instance(session, service, only.host)?);
    }
    for instance in instances {
        session.cluster.stop(&instance.id())?;
        session.cluster.launch(&instance.id())?;
        instance.await_application()?;
        instance.await_healthy(&session.cluster)?;
    }
    remove_instances(session, &spares)
}

/// A client agent takes its instances along when it leaves, so each service needs one elsewhere.
fn restart_agent(session: &mut Session) -> Result<()> {
    let host = any_host_except(session, &CLIENT_AGENTS, session.cluster.entry);
    let mut spares = Vec::new();
    for service in SCALED_SERVICES {
        let instances = session.services.instances_of(service);
        if instances.iter().all(|instance| instance.host == host) {
            let other = any_host_except(session, &CLIENT_AGENTS, host);
            spares.push(add_instance(session, service, other)?);
        }
    }
    restart_gracefully(session, host)?;
    remove_instances(session, &spares)
}

fn restart_server(session: &mut Session) -> Result<()> {
    let host = any_host_except(session, &SERVERS, session.cluster.entry);
    restart_gracefully(session, host)?;
    wait_until("the servers are healthy", || {
        let health = session.cluster.get("operator/autopilot/health")?;
        ensure!(health["FailureTolerance"] == 1, "{health}");
        Ok(())
    })
    .map(drop)
}

/// The clients of the host pause meanwhile. If they failed, the second rule would not apply.
fn restart_gracefully(session: &mut Session, host: Host) -> Result<()> {
    session.clients.suspend(|client| client.host == host);
    session.cluster.stop(&host.node())?;
    session.cluster.launch(&host.node())?;
    session.cluster.await_agent(host)?;
    for instance in session.services.instances() {
        instance.await_healthy(&session.cluster)?;
    }
    session.clients.resume();
    Ok(())
}

fn reload(session: &mut Session) -> Result<()> {
    let host = session.rng.pick(&Host::all());
    let reloaded = session.cluster.send(host, "PUT", "agent/reload", "");
    reloaded.map(drop)
}

fn write_keys(session: &mut Session) -> Result<()> {
    for number in 0..=session.rng.below(50) {
        let path = format!("kv/settings/{number}");
        session.cluster.put(&path, &json!(number))?;
    }
    let cluster = &session.cluster;
    let deleted = cluster.send(cluster.entry, "DELETE", "kv/settings/1?recurse", "");
    deleted.map(drop)
}

fn write_intentions(session: &mut Session) -> Result<()> {
    let other = session.rng.pick(&PUBLIC_SERVICES);
    let action = session.rng.pick(&["-allow", "-deny"]);
    for line in [
        format!("intention create {action} {other} {CALLED}"),
        format!("intention create -replace {CALLER} {CALLED}"),
        format!("intention delete {other} {CALLED}"),
    ] {
        session.cluster.run(&line)?;
    }
    Ok(())
}

fn rotate_client_token(session: &mut Session) -> Result<()> {
    let new = clients::create_token(&session.cluster)?;
    session.clients.set_token(&new);
    let old = std::mem::replace(&mut session.client_token, new);
    session.cluster.delete_token(&old.accessor)
}

fn rotate_service_token(session: &mut Session) -> Result<()> {
    let service = session.rng.pick(&SCALED_SERVICES);
    let old = session.services.replace_token(&session.cluster, service)?;
    replace_instances(session, service)?;
    old.map_or(Ok(()), |old| session.cluster.delete_token(&old.accessor))
}

fn rotate_root(session: &mut Session) -> Result<()> {
    let rotated = session.cluster.run("operator certificates -rotate");
    rotated.map(drop)
}

fn backup(session: &mut Session) -> Result<()> {
    session.cluster.run("snapshot save backup.snap")?;
    Ok(std::fs::remove_file(session.cluster.path("backup.snap"))?)
}

fn add_instance(session: &mut Session, service: &'static str, host: Host) -> Result<Instance> {
    let instance = session.services.add(&mut session.cluster, service, host)?;
    instance.await_healthy(&session.cluster)?;
    Ok(instance)
}

fn remove_instances(session: &mut Session, instances: &[Instance]) -> Result<()> {
    for instance in instances {
        session.services.remove(&mut session.cluster, *instance)?;
    }
    Ok(())
}

fn any_host_except(session: &mut Session, hosts: &[Host], spared: Host) -> Host {
    let mut others = hosts.to_vec();
    others.retain(|host| *host != spared);
    session.rng.pick(&others)
}
