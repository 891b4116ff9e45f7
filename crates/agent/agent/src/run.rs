//! Runs an agent, from parsing its arguments to its shutdown. This module only connects the parts.
//!
//! `start` loads the configuration and creates the threads. `serve` joins the gossip pools, starts
//! the *participant* (the server or the client agent), and waits for a reason to stop.
//! `Agent::open` starts the listeners and the background tasks, and `Agent::shut_down` stops them.
//! In between, a `Reloader` owns the running parts that a reload can change.
//!
//! `spawn_until` drops its task at shutdown. A task that is spawned directly must end by itself,
//! because `Agent::shut_down` waits for it.

use std::future::pending;
use std::path::Path;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tribune_auth::agent_tokens::AgentAccess;
use tribune_base::listeners::ENDING_TIME_MAX;
use tribune_base::task::{Task, boxed};
use tribune_base::{Failure, rlimit};
use tribune_certificates::{AgentTls, expiry};
use tribune_config::runtime::ListenAddress;
use tribune_config::{
    AgentArgs, ConfigError, ConfigErrors, Environment as _, Loaded, Machine, RuntimeConfig,
};
use tribune_http_api::api::lifecycle::{Lifecycle, LongWork, RELOADS_MAX};
use tribune_http_api::api::parts::{AgentParts, Membership, Monitoring, Security};
use tribune_http_api::audit_lines::sessions::audit_session_ends;
use tribune_http_api::outcome_reports::{report_own, report_stop};
use tribune_http_api::silent_proxies::announce_silent_proxies;
use tribune_http_api::{Api, ApiHandle};
use tribune_http_endpoints::{ROUTES, event};
use tribune_local_services::{AgentLinks, Local};
use tribune_log::Log;
use tribune_log::audit::AuditLog;
use tribune_membership::own_cluster::Successor;
use tribune_membership::self_registration::{Build, CONSUL_VERSION, TRIBUNE_VERSION};
use tribune_membership::wan_pool::WanPool;
use tribune_membership::{LanPool, own_cluster};
use tribune_metrics::Registry;
use tribune_registry::probes;
use tribune_replica::agents::CERTIFICATE_END;
use tribune_reporting::{Activity, Part};
use tribune_server::mesh::{roots, upkeep};
use tribune_server::{DataDir, Identity, Server};
use tribune_state::View;
use tribune_takeover::Takeover;
use tribune_telemetry::{Collector, Telemetry};

use crate::cluster_role::Participant;
use crate::configured_services::ReloadableProber;
use crate::configured_syncs::FileSyncs;
use crate::data_dir::Data;
use crate::file_watch::FileWatch;
use crate::listeners::Listeners;
use crate::load_balancers::{LoadBalancers, Owner};
use crate::readiness::StartingAgent;
use crate::reload::{Reloader, cluster_limits};
use crate::signals::{PidFile, Signals};
use crate::tasks::spawn_until;
use crate::threads::Threads;
use crate::watch_handlers::Watches;
use crate::{
    bootstrap_entries, configured_services, configured_syncs, coordinate, data_dir, gauges,
    in_place, mesh, registries, sampling, sd_notify, self_checks, watch_handlers,
};

/// How an agent has ended. Any error has already been printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentExit {
    /// A signal or an API request has stopped the agent.
    Stopped,
    /// The agent has not started, because its configuration has errors.
    InvalidConfig,
    Failed,
}

/// Runs the `agent` command with its arguments, until a signal or an API request stops the agent.
pub fn run(args: &[String]) -> AgentExit {
    report_exit(start(args, Greeting::Banner))
}

/// Runs an agent without the banner, for a command that prints its own. `ready` receives a message
/// once all ports are open and startup is complete, and is dropped if the agent fails before that.
pub fn run_embedded(args: &[String], ready: oneshot::Sender<()>) -> ExitCode {
    match report_exit(start(args, Greeting::ByCaller(ready))) {
        AgentExit::Stopped => ExitCode::SUCCESS,
        AgentExit::InvalidConfig | AgentExit::Failed => ExitCode::FAILURE,
    }
}

/// Whether the agent announces its start with a banner, or leaves that to the calling command.
enum Greeting {
    Banner,
    ByCaller(oneshot::Sender<()>),
}

/// Prints the error with which the agent has ended, if there is one.
#[expect(clippy::print_stderr, reason = "the error is for the operator")]
fn report_exit(outcome: Result<(), Failure>) -> AgentExit {
    let Err(error) = outcome else {
        return AgentExit::Stopped;
    };
    eprintln!("==> {error}");
    let Some(config_errors) = error.downcast_ref::<ConfigErrors>() else {
        return AgentExit::Failed;
    };
    if config_errors.0.contains(&ConfigError::NoDataDir) {
        eprintln!("{HOW_TO_START}");
    }
    AgentExit::InvalidConfig
}

/// The hint that is printed when no data directory is configured, as is typical for a first try.
const HOW_TO_START: &str = "
Start an agent with one of these:
    -dev                                            to try it out, with all data in memory
    -server -bootstrap-expect=1 -data-dir=DIR       a single server
    -data-dir=DIR -retry-join=ADDRESS               an agent that joins others
    -config-dir=DIR                                 with data_dir and more in files";

fn start(args: &[String], greeting: Greeting) -> Result<(), Failure> {
    // Claim systemd's sockets before any child process can inherit them.
    tribune_os::net::activation::listeners();
    let args = tribune_config::parse_agent_args(args)?;
    let mut loaded = tribune_config::load(&args, &Machine)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let has_dns = !loaded.config.network.dns.is_empty();
    let threads = Threads::start(runtime.handle(), has_dns)?;
    let mut handover = Takeover::find(&loaded.config).and_then(|takeover| takeover.handover());
    if let Some(files) = &mut handover {
        let _start_timeout_extender =
            AbortOnDropHandle::new(runtime.spawn(boxed(sd_notify::extend_start())));
        runtime.block_on(in_place::await_consul_stop(files, &loaded.config))?;
    }
    let data = Data {
        handover,
        ..Data::open(&mut loaded.config, &args.accept_missing)?
    };
    let data_dir = loaded.config.role.data_dir.clone().unwrap_or_default();
    if matches!(greeting, Greeting::Banner) {
        banner(&loaded.config, &data.identity);
    }
    let log = Log::install(&loaded.config.log)?;
    if let Some(import) = &data.import {
        import.log();
    }

    let outcome = runtime.block_on(serve(args, loaded, data, log.clone(), &threads, greeting));
    log.flush();
    // All data is saved, so do not wait for remaining tasks: a name lookup may still be blocked on
    // a DNS server that does not answer.
    runtime.shutdown_background();
    threads.shutdown();
    match outcome {
        // A `Successor` error means that this server, whose own cluster is new and empty, has found
        // an established cluster. It restarts as a member of that cluster.
        Err(error) => match error.downcast_ref::<Successor>() {
            // `start_again` replaces this process, and returns only if that fails.
            Some(successor) => Err(own_cluster::start_again(&data_dir, successor)),
            None => Err(error),
        },
        Ok(()) => Ok(()),
    }
}

/// Starts all parts of the agent, runs until a signal, a request or a failure, and stops them.
async fn serve(
    args: AgentArgs,
    loaded: Loaded,
    mut data: Data,
    log: Log,
    threads: &Threads,
    greeting: Greeting,
) -> Result<(), Failure> {
    let config = loaded.config.clone();
    rlimit::raise();
    let _start_timeout_extender =
        AbortOnDropHandle::new(tokio::spawn(boxed(sd_notify::extend_start())));
    log_config_warnings(&loaded);
    let _pid_file = config
        .role
        .pid_file
        .as_deref()
        .map(PidFile::write)
        .transpose()?;
    let mut signals = Signals::listen()?;
    let hostname = Machine.hostname().unwrap_or_default();
    let registry = Registry::new();
    let telemetry = Telemetry::new(registry.clone(), &config.telemetry, &hostname);
    let (reload_sender, mut reload_requests) = mpsc::channel(RELOADS_MAX);
    let node_id = data.identity.node_id.to_string();
    let long_work = LongWork(threads.long_work.handle().clone());

    check_gossip_label(&config)?;
    let pool = Arc::new(LanPool::open(&config, &data.identity).await?);
    let wan_pool = Arc::new(WanPool::open(&config, &data.identity).await?);
    let datacenter = &config.node.datacenter;
    // Keeps joining the gossip pools, and completes only with a fatal error. It runs only while
    // it is polled, so both the startup and the running agent select on it below.
    let mut join_failure = pin!(async {
        tokio::select! {
            error = pool.keep_joining(&config.join, datacenter) => error,
            error = data_dir::refuse_consul_servers(&config, &data.identity, &pool) => error,
            () = wan_pool.keep_joining(&config.join, datacenter, &pool) => pending().await,
        }
    });

    let membership = Membership::new(node_id, pool.clone(), wan_pool.clone());
    let security = open_security(&config, &pool)?;
    let monitoring = Monitoring::new(log, telemetry);
    let lifecycle = Lifecycle::new(reload_sender);
    let parts = AgentParts {
        membership,
        security,
        monitoring,
        lifecycle,
        long_work,
    };
    let left_on_request = parts.lifecycle.leave.clone();
    let shutdown = parts.lifecycle.ending.clone();
    let files = FileWatch::start(&args, &config).await;
    let mut agent = Agent {
        shutdown,
        tasks: JoinSet::new(),
        reporting: JoinSet::new(),
    };

    let opening = async {
        let dir = data.dir.as_ref();
        let mut participant =
            Participant::start(&config, &data.identity, dir, registry, &parts).await?;
        if let (Some(files), Some(server)) = (&mut data.handover, participant.replica()) {
            let access = &parts.security.access;
            tokio::select! {
                waited = in_place::await_data(files, &config, &server, access) => waited?,
                error = participant.failed() => return Err(error),
            }
        }
        // The Raft log has been replayed at this point, so the code below can open the API and DNS
        // ports. There may be no leader yet, in which case early reads wait briefly for one.
        if let Some(dir) = dir {
            let watch = data_dir::watch(dir.monitor(), config.role.server, agent.shutdown.clone());
            agent.tasks.spawn(boxed(watch));
        }
        if let (Some(dir), Some(path)) = (dir, config.persistent_dir()) {
            let outcomes = parts.monitoring.outcomes.clone();
            let tests = self_checks::keep_testing_data_dir(path.into(), dir.monitor(), outcomes);
            spawn_until(&agent.shutdown, &mut agent.tasks, tests);
        }
        let source = ConfigSource {
            args,
            loaded,
            files,
        };
        let reloader = agent
            .open(source, parts, &data.identity, &mut participant, threads)
            .await?;
        Ok::<_, Failure>((participant, reloader))
    };
    // A failure or a signal during the startup skips the orderly shutdown. That is safe: the disk
    // is left as after a crash, and the next start recovers from that.
    let (mut participant, mut reloader) = tokio::select! {
        opened = opening => opened?,
        error = &mut join_failure => return Err(error),
        () = signals.end() => {
            tracing::info!("stopped by a signal before startup was complete");
            return Ok(());
        }
    };

    let readiness = participant.starting();
    let local = reloader.local.clone();
    let announcing =
        announce_when_ready(&readiness, &local, &config, &pool, &mut data.dir, greeting);
    // Only a signal can ask the agent to leave its cluster as part of the shutdown.
    let mut must_leave = false;
    let outcome = tokio::select! {
        error = announcing => Err(error),
        error = participant.failed() => Err(error),
        error = &mut join_failure => Err(error),
        signal_asks_to_leave = signals.handle(&mut reload_requests, &mut reloader) => {
            must_leave = signal_asks_to_leave;
            Ok(())
        }
        // After a request to leave, the agent has already left its cluster.
        () = left_on_request.cancelled() => Ok(()),
    };

    report_shutdown(&outcome, &pool).await;
    tokio::select! {
        done = agent.shut_down(reloader, participant, outcome, must_leave) => done?,
        () = signals.end() => return Err("a second signal stopped the agent immediately".into()),
    }
    if let Some(dir) = data.dir {
        dir.record_stop()?;
    }
    Ok(())
}

/// Fails if a change of `serve_consul_agents` would isolate the agent. That setting changes the
/// default `gossip_label`, and agents with different labels cannot talk to each other.
fn check_gossip_label(config: &RuntimeConfig) -> Result<(), Failure> {
    // Changing `serve_consul_agents` normally changes the default `gossip_label`. There is nothing
    // to check if this agent has replaced a Consul agent, because its label is then empty by
    // default with either value.
    if tribune_takeover::has_taken_over(config) {
        return Ok(());
    }
    tribune_membership::pool_marks::keep_label(config)
}

/// Reads the tokens and certificates, opens the audit log, and logs which parts of the agent are
/// unprotected.
fn open_security(config: &RuntimeConfig, pool: &LanPool) -> Result<Security, Failure> {
    let access = AgentAccess::open(config)?.into();
    let tls = Arc::new(AgentTls::default());
    tls.replace(tls.prepare(config)?);
    let audit = AuditLog::open(&config.audit)?.into();
    let unprotected = tribune_config::open_parts(config, pool.has_key()).join(", ");
    if !unprotected.is_empty() {
        let remedy = if config.security.is_hardened {
            ""
        } else {
            ". The flag -hardened closes these"
        };
        tracing::info!("this agent is open to: {unprotected}{remedy}");
    }
    Ok(Security { access, tls, audit })
}

/// Logs whether the agent is about to restart or to shut down.
async fn report_shutdown(outcome: &Result<(), Failure>, pool: &LanPool) {
    match outcome {
        // The server restarts in order to join an established cluster. Save the addresses of the
        // other agents first, so that it finds them again after the restart.
        Err(error) if error.is::<Successor>() => {
            tracing::warn!("{error}. Restarting now");
            pool.record_agents_now().await;
        }
        _ => {
            sd_notify::stopping();
            tracing::info!("shutting down");
        }
    }
}

fn log_config_warnings(loaded: &Loaded) {
    for warning in &loaded.warnings {
        tracing::warn!("{warning}");
    }
    for remark in &loaded.remarks {
        tracing::info!("{remark}");
    }
    if !loaded.unused.is_empty() {
        tracing::warn!(
            keys = loaded.unused.join(", "),
            "settings have no effect in this release"
        );
    }
}

/// Waits until the agent is ready, and reports that. Returns only if the agent cannot continue.
async fn announce_when_ready(
    readiness: &StartingAgent,
    local: &Local,
    config: &RuntimeConfig,
    pool: &LanPool,
    dir: &mut Option<DataDir>,
    greeting: Greeting,
) -> Failure {
    readiness.complete(config, pool, local).await;
    if let Some(dir) = dir
        && let Err(error) = dir.record_complete()
    {
        return error.into();
    }
    sd_notify::ready();
    if let Greeting::ByCaller(ready) = greeting {
        // Sending fails if the caller has stopped waiting, which is harmless.
        let _ = ready.send(());
    }
    // A server that has started without a leader writes its services to the catalog once there is
    // one.
    readiness.follow_up(local).await;
    pending().await
}

/// The loaded configuration, with what a reload needs to read it again.
struct ConfigSource {
    args: AgentArgs,
    loaded: Loaded,
    files: FileWatch,
}

/// The tasks of a running agent.
struct Agent {
    shutdown: CancellationToken,
    tasks: JoinSet<()>,
    /// The task that sends the agent's reports, which stops before the others.
    reporting: JoinSet<()>,
}

impl Agent {
    /// Starts the parts of the agent that need `participant`, the running server or client agent.
    /// The agent's own services come first, because the API needs them. Most later parts reach the
    /// agent through that API.
    async fn open(
        &mut self,
        source: ConfigSource,
        mut parts: AgentParts,
        identity: &Identity,
        participant: &mut Participant,
        threads: &Threads,
    ) -> Result<Reloader, Failure> {
        let ConfigSource {
            args,
            loaded,
            files,
        } = source;
        let config = Arc::new(loaded.config.clone());
        let telemetry = parts.monitoring.telemetry.clone();
        let registry = telemetry.registry().clone();
        let pool = parts.membership.lan.clone();
        let shutdown = &self.shutdown;
        let tasks = &mut self.tasks;
        let cluster = participant.cluster();
        let access = parts.security.access.clone();
        cluster.set_limits(&cluster_limits(&config.limits));
        // The link to other datacenters needs the running server or client agent (`participant`),
        // which was itself started from `parts`. So the link can be added to `parts` only now.
        let federation = participant.federation(&config, &parts);
        parts.membership.federation = Some(federation.clone());

        // Start the agent's own services and checks.
        let prober = Arc::new(ReloadableProber::new(&config)?);
        let links = AgentLinks {
            tokens: access.tokens.subscribe(),
            name_holder: pool.name_holder(),
            outcomes: parts.monitoring.outcomes.clone(),
        };
        let local = configured_services::start(
            &config,
            identity,
            cluster.clone(),
            links,
            prober.clone(),
            shutdown,
            tasks,
        )?;

        // Create the HTTP API. A configuration reload replaces the `Api`, so it is wrapped in an
        // `ApiHandle`, which always gives access to the current one.
        let agent_tls = parts.security.tls.clone();
        let api = Api::new(
            ROUTES,
            config.clone(),
            cluster.clone(),
            Some(local.clone()),
            parts,
        );
        tasks.spawn(boxed(event::receive(api.clone(), shutdown.clone())));
        let handle = Arc::new(ApiHandle::new(api));
        spawn_until(shutdown, tasks, handle.clone().serve_relayed());
        if !config.role.disable_coordinates {
            spawn_until(shutdown, tasks, coordinate::report(handle.api()));
        }

        // Start the `sync` blocks, which write KV keys to local files. Tell the leader which
        // versions of the keys they have written.
        let mut syncs = FileSyncs::new(handle.clone());
        syncs.replace(&config.syncs).await;
        let reports = handle.api().reports.clone();
        let node = config.node.name.clone();
        let reporting = configured_syncs::send::run(reports, node, access.clone(), cluster.clone());
        spawn_until(shutdown, tasks, reporting);

        // The roster is the list of the mesh proxies that are, or recently were, connected.
        let roster_task = mesh::restore_roster(handle.api(), local.clone()).await;
        spawn_until(shutdown, tasks, roster_task);
        spawn_announcers(&handle, participant, &local, shutdown, tasks);
        let api = handle.api();
        let reload_tracker = api.monitoring.outcomes.tracker(Activity::of(Part::Reload));
        api.security.audit.report_to(&api.monitoring.outcomes);
        for job in self_checks::jobs(&api) {
            spawn_until(shutdown, tasks, job);
        }
        self.reporting
            .spawn(boxed(async move { report_own(&api).await }));

        // Open the HTTP ports, and start the tasks that depend on the agent's role and settings.
        let mut listeners =
            Listeners::open(&config, &handle, &threads.http, shutdown, tasks).await?;
        registries::open(&mut listeners, &handle, shutdown, tasks).await?;
        let expiry_warnings = expiry::warn(agent_tls.clone(), announce_expiry(pool.clone()));
        spawn_until(shutdown, tasks, expiry_warnings);
        gauges::register(&registry, config.clone(), cluster.clone(), pool, agent_tls);
        if config.security.runs_sidecars {
            tasks.spawn(boxed(mesh::run_sidecars(handle.api(), local.clone())));
        }
        if config.security.acl_enabled {
            spawn_acl_tasks(&handle, &local, shutdown, tasks);
        }
        if let Some(server) = participant.replica() {
            let probes = probes::run(cluster.clone(), view_of(&server), prober.clone());
            spawn_until(shutdown, tasks, probes);
            spawn_server_tasks(server, &handle, shutdown, tasks);
        }
        tasks.extend(participant.serve_consul_agents(&handle));
        tasks.spawn(telemetry.run(Collector::all(&config.telemetry), shutdown.clone()));

        // Open the DNS ports.
        let clusters = (cluster, federation);
        let dns_threads = threads.dns.as_ref().unwrap_or(&threads.long_work).handle();
        let executor = (dns_threads, tasks);
        let dns = tribune_dns::open(
            config.clone(),
            clusters,
            access,
            (&registry, &handle.api().monitoring.outcomes),
            shutdown,
            executor,
        )
        .await?;
        listeners.test_dns_ports(&config);
        // A client agent must catch up on the catalog writes that it missed without a server.
        participant.sync_after_loss(local.clone());

        // Start the watches and the load balancers.
        let mut watches = Watches::new(handle.clone(), Arc::new(ReloadableProber::for_webhooks()));
        watches.replace(watch_handlers::of(&config)?).await;
        let mut load_balancers = LoadBalancers::of_agent(handle.clone());
        let prepared = load_balancers
            .prepare(Owner::Agent(&config), ENDING_TIME_MAX)
            .await?;
        load_balancers.replace(prepared)?;
        load_balancers.close_unused_ports();
        // Open the gRPC ports last, so that a listener that is explicitly configured with gRPC's
        // default port number gets that port.
        listeners.open_grpc(&handle, &mut self.tasks).await;
        Ok(Reloader {
            args,
            loaded,
            handle,
            listeners,
            dns,
            local,
            prober,
            watches,
            syncs,
            load_balancers,
            files_in_force: files.at_load().clone(),
            files,
            has_failed: registry.gauge("agent.reload.failed", Vec::new()),
            tracker: reload_tracker,
        })
    }

    /// Stops the watches, the listeners, and then the server or client agent (`participant`).
    /// Waiting requests get an answer. If `must_leave` is true, the agent first leaves its cluster.
    ///
    /// If `outcome` is a failure, it is returned after the listeners have closed, without waiting
    /// for `participant` to write its data to disk.
    async fn shut_down(
        mut self,
        mut reloader: Reloader,
        participant: Participant,
        outcome: Result<(), Failure>,
        must_leave: bool,
    ) -> Result<(), Failure> {
        reloader.load_balancers.announce_stop();
        // Send the final status report before leaving the cluster, because a server that has left
        // cannot reach the leader.
        self.reporting.shutdown().await;
        report_stop(&reloader.handle.api()).await;
        if must_leave {
            reloader.load_balancers.freeze_routes();
            participant.cluster().leave().await;
            let Membership { lan, wan, .. } = &reloader.handle.api().membership;
            tokio::join!(lan.leave(), wan.leave());
        }
        let audit = reloader.handle.api().security.audit.clone();
        let Reloader {
            mut watches,
            listeners,
            mut load_balancers,
            ..
        } = reloader;
        watches.replace(Vec::new()).await;
        load_balancers.wind_down().await;
        load_balancers.stop().await;
        // If this server leads, pass the leadership on, so that clients need not await an election.
        participant.hand_over().await;
        self.shutdown.cancel();
        participant.end_blocking_queries();
        while self.tasks.join_next().await.is_some() {}
        drop(listeners);
        audit.flush().await;
        outcome?;
        participant.stop().await
    }
}

/// Starts the tasks that tell other agents about this agent and its mesh proxies.
fn spawn_announcers(
    handle: &ApiHandle,
    participant: &Participant,
    local: &Local,
    shutdown: &CancellationToken,
    tasks: &mut JoinSet<()>,
) {
    spawn_until(shutdown, tasks, mesh::announce_envoy(handle.api()));
    if let Some(agent) = participant.client_agent() {
        // Sets a gossip tag while the agent cannot reach any server that is alive.
        let cut_off = configured_services::cut_off::announce(handle.api(), agent);
        spawn_until(shutdown, tasks, cut_off);
    }
    let silent_proxies = announce_silent_proxies(handle.api(), local.clone());
    spawn_until(shutdown, tasks, silent_proxies);
}

/// Starts the tasks that an agent needs only when ACLs are enabled.
fn spawn_acl_tasks(
    handle: &ApiHandle,
    local: &Local,
    shutdown: &CancellationToken,
    tasks: &mut JoinSet<()>,
) {
    let api = handle.api();
    let tokens = || api.security.access.clone();
    let cluster = || api.cluster.clone();
    let upkeep =
        tribune_auth::token_tasks::run(handle.config(), tokens(), cluster(), local.clone());
    spawn_until(shutdown, tasks, upkeep);
    let report =
        tribune_backup::tokens::report(handle.config(), tokens(), cluster(), local.clone());
    spawn_until(shutdown, tasks, report);
    let announce = configured_services::refused_tokens::announce(handle.api(), local.clone());
    spawn_until(shutdown, tasks, announce);
}

/// Starts the tasks that only a server runs.
fn spawn_server_tasks(
    server: Server,
    handle: &Arc<ApiHandle>,
    shutdown: &CancellationToken,
    tasks: &mut JoinSet<()>,
) {
    let api = handle.api();
    let registry = api.monitoring.telemetry.registry();
    let LongWork(long_work) = api.long_work.clone();
    let backups =
        tribune_backup::schedule::run(server.clone(), handle.config(), registry.clone(), long_work);
    spawn_until(shutdown, tasks, backups);
    spawn_until(shutdown, tasks, upkeep::run(server.clone()));
    let config = api.config.clone();
    let access = api.security.access.clone();
    let deletion = tribune_auth::initial_file::delete_when_stored(view_of(&server), config, access);
    spawn_until(shutdown, tasks, deletion);
    // Replicates data between datacenters.
    let replication = crate::copies::run(server.clone(), handle.clone());
    spawn_until(shutdown, tasks, replication);
    if api.config.security.connect_enabled {
        spawn_until(shutdown, tasks, roots::run(server.clone()));
    }
    let initial_entries = bootstrap_entries::run(server.clone(), handle.clone());
    spawn_until(shutdown, tasks, initial_entries);
    let vault_warning = tribune_auth::vault_warning::warn_of_history(view_of(&server));
    spawn_until(shutdown, tasks, vault_warning);
    if api.security.audit.is_on() {
        spawn_until(shutdown, tasks, audit_session_ends(api.clone()));
    }
    let data_dir = api.config.persistent_dir().map(Path::to_owned);
    let sampler = sampling::run(server.clone(), registry.clone(), data_dir.clone());
    spawn_until(shutdown, tasks, sampler);
    if let Some(path) = data_dir {
        // Saves the position of the Raft log, so that the next start can notice if the log has been
        // replaced by an older copy.
        let mark_log = data_dir::mark_log(server.clone(), path, shutdown.clone());
        tasks.spawn(boxed(mark_log));
    }

    gauges::register_state(registry, api.config.clone(), move || server.view());
}

/// Returns a function that yields the server's current state.
fn view_of(server: &Server) -> impl Fn() -> Arc<View> + use<> {
    let server = server.clone();
    move || server.view()
}

/// Returns a callback that publishes the expiry date of a certificate as a gossip tag.
fn announce_expiry(pool: Arc<LanPool>) -> impl Fn(Option<String>) -> Task {
    move |day| {
        let pool = pool.clone();
        // Setting a tag fails only after this agent has left the pool.
        boxed(async move { _ = pool.set_tags([(CERTIFICATE_END, day.as_deref())]).await })
    }
}

#[expect(clippy::print_stdout, reason = "the banner comes before the log")]
fn banner(config: &RuntimeConfig, identity: &Identity) {
    let dns: Vec<String> = config.network.dns.iter().map(ToString::to_string).collect();
    println!("==> Starting Tribune agent...");
    println!("            Version: '{TRIBUNE_VERSION}' (compatible with Consul {CONSUL_VERSION})");
    let build = Build::of_process().short();
    if !build.is_empty() {
        println!("              Build: '{build}'");
    }
    println!("            Node ID: '{}'", identity.node_id);
    println!("          Node name: '{}'", config.node.name);
    println!("         Datacenter: '{}'", config.node.datacenter);
    println!(
        "             Server: {} (dev: {})",
        config.role.server, config.dev
    );
    println!(
        "               HTTP: {}",
        address_list(&config.network.http)
    );
    if !config.network.https.is_empty() {
        println!(
            "              HTTPS: {}",
            address_list(&config.network.https)
        );
    }
    println!("                DNS: {}", dns.join(", "));
    println!("\n==> Log data will now stream in as it occurs:\n");
}

fn address_list(addresses: &[ListenAddress]) -> String {
    let strings: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    strings.join(", ")
}
