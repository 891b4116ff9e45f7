//! Runs an agent from its arguments to its end. It connects the parts and decides nothing.

use std::future::pending;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;

use tokio::runtime::Handle;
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
use tribune_http_api::audit_sessions::audit_session_ends;
use tribune_http_api::silent_proxies::announce_silent_proxies;
use tribune_http_api::{Api, ApiHandle};
use tribune_http_endpoints::{ROUTES, event};
use tribune_local_services::{CatalogAccess, Local};
use tribune_log::Log;
use tribune_log::audit::AuditLog;
use tribune_membership::own_cluster::Successor;
use tribune_membership::self_registration::{Build, CONSUL_VERSION, TRIBUNE_VERSION};
use tribune_membership::wan_pool::WanPool;
use tribune_membership::{LanPool, own_cluster};
use tribune_metrics::Registry;
use tribune_replica::agents::CERTIFICATE_END;
use tribune_server::mesh::{roots, upkeep};
use tribune_server::{DataDir, Identity, Server};
use tribune_state::View;
use tribune_telemetry::{Collector, Telemetry};

use crate::cluster_role::Participant;
use crate::data_dir::Data;
use crate::file_watch::FileWatch;
use crate::listeners::Listeners;
use crate::load_balancers::{LoadBalancers, Owner};
use crate::local_services::ReloadableProber;
use crate::readiness::Starting;
use crate::reload::{Reloader, cluster_limits};
use crate::signals::{PidFile, Signals};
use crate::sync::Syncs;
use crate::threads::Threads;
use crate::watches::Watches;
use crate::{
    bootstrap_entries, coordinate, data_dir, gauges, local_services, mesh, sampling, sd_notify,
    sync, watches,
};

/// Runs `agent` with the arguments after that word, until a signal or a request ends it.
pub fn run(args: &[String]) -> ExitCode {
    exit_code(start(args, Greeting::Banner))
}

/// The same without the banner, for a command that prints its own. It sends on `ready` once all
/// ports are open and the start is complete, and drops it if the agent fails before that.
pub fn run_embedded(args: &[String], ready: oneshot::Sender<()>) -> ExitCode {
    exit_code(start(args, Greeting::ByCaller(ready)))
}

/// Who tells the user that the agent starts.
enum Greeting {
    Banner,
    ByCaller(oneshot::Sender<()>),
}

#[expect(clippy::print_stderr, reason = "the error is for the operator")]
fn exit_code(ended: Result<(), Failure>) -> ExitCode {
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("==> {error}");
            let mistakes = error.downcast_ref::<ConfigErrors>();
            if mistakes.is_some_and(|all| all.0.contains(&ConfigError::NoDataDir)) {
                eprintln!("{HOW_TO_START}");
            }
            ExitCode::FAILURE
        }
    }
}

/// For somebody who starts an agent for the first time.
const HOW_TO_START: &str = "
Start an agent with one of these:
    -dev                                            to try it out, with all data in memory
    -server -bootstrap-expect=1 -data-dir=DIR       a single server
    -data-dir=DIR -retry-join=ADDRESS               an agent that joins others
    -config-dir=DIR                                 with data_dir and more in files";

fn start(args: &[String], greeting: Greeting) -> Result<(), Failure> {
    let args = tribune_config::parse_agent_args(args)?;
    let mut loaded = tribune_config::load(&args, &Machine)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let threads = Threads::start(!loaded.config.network.dns.is_empty())?;
    let data = Data::open(&mut loaded.config, &args.accept_missing)?;
    let data_dir = loaded.config.role.data_dir.clone().unwrap_or_default();
    if matches!(greeting, Greeting::Banner) {
        banner(&loaded.config, &data.identity);
    }
    let log = Log::install(&loaded.config.log)?;
    data.import.iter().for_each(tribune_takeover::Report::log);
    let ended = runtime.block_on(serve(args, loaded, data, log.clone(), &threads, greeting));
    log.flush();
    // Everything is saved. The lookup of a name may still wait for a silent DNS server.
    runtime.shutdown_background();
    threads.shutdown();
    match ended {
        Err(why) => match why.downcast_ref() {
            Some(successor) => Err(own_cluster::start_again(&data_dir, successor)),
            None => Err(why),
        },
        Ok(()) => Ok(()),
    }
}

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
    let _extends = AbortOnDropHandle::new(tokio::spawn(boxed(sd_notify::extend_start())));
    warn_of_settings(&loaded);
    let _pid = config
        .role
        .pid_file
        .as_deref()
        .map(PidFile::write)
        .transpose()?;
    let mut signals = Signals::listen()?;
    let hostname = Machine.hostname().unwrap_or_default();
    let registry = Registry::new();
    let telemetry = Telemetry::new(registry.clone(), &config.telemetry, &hostname);
    let (reload, mut reloads) = mpsc::channel(RELOADS_MAX);
    let node_id = data.identity.node_id.to_string();
    let long_work = LongWork(threads.long_work.handle().clone());
    // An agent that has replaced one of Consul's never has a label by default.
    if !tribune_takeover::has_taken_over(&config) {
        tribune_membership::pool_marks::keep_label(&config)?;
    }
    let pool = Arc::new(LanPool::open(&config, &data.identity).await?);
    let wan_pool = Arc::new(WanPool::open(&config, &data.identity).await?);
    let datacenter = &config.node.datacenter;
    let mut joining = pin!(async {
        tokio::select! {
            why = pool.keep_joining(&config.join, datacenter) => why,
            why = data_dir::refuse_consul_servers(&config, &data.identity, &pool) => why,
            () = wan_pool.keep_joining(&config.join, datacenter, &pool) => pending().await,
        }
    });
    let membership = Membership::new(node_id, pool.clone(), wan_pool.clone());
    let security = secure(&config, &pool)?;
    let monitoring = Monitoring::new(log, telemetry);
    let lifecycle = Lifecycle::new(reload);
    let parts = AgentParts {
        membership,
        security,
        monitoring,
        lifecycle,
        long_work,
    };
    let leave = parts.lifecycle.leave.clone();
    let shutdown = parts.lifecycle.ending.clone();
    let files = FileWatch::start(&args, &config).await;
    let mut agent = Agent {
        shutdown,
        tasks: JoinSet::new(),
    };
    let starts = async {
        let dir = data.dir.as_ref();
        let mut participant =
            Participant::start(&config, &data.identity, dir, registry, &parts).await?;
        // No port opens before the log is replayed. Without a leader, reads wait for a moment.
        let dns = threads.dns.as_ref().unwrap_or(&threads.long_work).handle();
        if let Some(dir) = dir {
            let ending = agent.shutdown.clone();
            agent.tasks.spawn(boxed(data_dir::watch(
                dir.monitor(),
                config.role.server,
                ending,
            )));
        }
        let read = (args, loaded, files);
        let reloader = agent
            .open(read, parts, &data.identity, &mut participant, dns)
            .await?;
        Ok::<_, Failure>((participant, reloader))
    };
    let (mut participant, mut reloader) = tokio::select! {
        started = starts => started?,
        why = &mut joining => return Err(why),
        // The disk is as after a crash, from which the next start recovers.
        () = signals.end() => {
            tracing::info!("stopped by a signal before startup was complete");
            return Ok(());
        }
    };
    let started = (participant.starting(), reloader.local.clone());
    let completes = complete_start(&started, &config, &pool, &mut data.dir, greeting);
    let (leaves, ended) = tokio::select! {
        why = completes => (false, Err(why)),
        why = participant.failed() => (false, Err(why)),
        why = &mut joining => (false, Err(why)),
        leaves = signals.handle(&mut reloads, &mut reloader) => (leaves, Ok(())),
        // It has left already.
        () = leave.cancelled() => (false, Ok(())),
    };
    report_end(&ended, &pool).await;
    tokio::select! {
        done = agent.end(reloader, participant, ended, leaves) => done?,
        () = signals.end() => return Err("a second signal stopped the agent immediately".into()),
    }
    Ok(data.dir.map_or(Ok(()), DataDir::record_stop)?)
}

/// Reads the tokens and certificates, opens the audit log, and says what is left open.
fn secure(config: &RuntimeConfig, pool: &LanPool) -> Result<Security, Failure> {
    let access = AgentAccess::open(config)?.into();
    let tls = Arc::new(AgentTls::default());
    tls.replace(tls.prepare(config)?);
    let audit = AuditLog::open(&config.audit)?.into();
    let open = tribune_config::open_parts(config, pool.has_key()).join(", ");
    if !open.is_empty() {
        let remedy = if config.security.is_hardened {
            ""
        } else {
            ". The flag -hardened closes these"
        };
        tracing::info!("this agent is open to: {open}{remedy}");
    }
    Ok(Security { access, tls, audit })
}

async fn report_end(ended: &Result<(), Failure>, pool: &LanPool) {
    match ended {
        // The agent starts again at once, and joins the others.
        Err(why) if why.is::<Successor>() => {
            tracing::warn!("{why}. It does so now");
            pool.record_agents_now().await;
        }
        _ => {
            sd_notify::stopping();
            tracing::info!("shutting down");
        }
    }
}

fn warn_of_settings(loaded: &Loaded) {
    for warning in &loaded.warnings {
        if tribune_config::is_remark(warning) {
            tracing::info!("{warning}")
        } else {
            tracing::warn!("{warning}")
        }
    }
    if !loaded.unused.is_empty() {
        tracing::warn!(
            keys = loaded.unused.join(", "),
            "settings have no effect in this release"
        );
    }
}

/// Reports that the agent does its work, as soon as that is so. Returns only if it cannot go on.
async fn complete_start(
    (starting, local): &(Starting, Local),
    config: &RuntimeConfig,
    pool: &LanPool,
    dir: &mut Option<DataDir>,
    greeting: Greeting,
) -> Failure {
    starting.complete(config, pool, local).await;
    if let Err(error) = dir.as_mut().map_or(Ok(()), DataDir::record_complete) {
        return error.into();
    }
    sd_notify::ready();
    if let Greeting::ByCaller(ready) = greeting {
        // The caller may have stopped waiting.
        let _ = ready.send(());
    }
    starting.follow_up(local).await;
    pending().await
}

/// The tasks of a running agent.
struct Agent {
    shutdown: CancellationToken,
    tasks: JoinSet<()>,
}

impl Agent {
    /// Opens the listeners, registers the declared services, and starts the watches.
    async fn open(
        &mut self,
        (args, loaded, files): (AgentArgs, Loaded, FileWatch),
        mut parts: AgentParts,
        identity: &Identity,
        participant: &mut Participant,
        dns_threads: &Handle,
    ) -> Result<Reloader, Failure> {
        let config = Arc::new(loaded.config.clone());
        let telemetry = parts.monitoring.telemetry.clone();
        let registry = telemetry.registry().clone();
        let pool = parts.membership.lan.clone();
        let shutdown = &self.shutdown;
        let tasks = &mut self.tasks;
        let cluster = participant.cluster();
        let access = parts.security.access.clone();
        cluster.set_limits(&cluster_limits(&config.limits));
        let federation = participant.federation(&config, &parts);
        parts.membership.federation = Some(federation.clone());
        let prober = Arc::new(ReloadableProber::new(&config)?);
        let tokens = access.tokens.subscribe();
        let name_holder = pool.name_holder();
        let of_catalog = (
            cluster.clone(),
            CatalogAccess {
                tokens,
                name_holder,
            },
        );
        let checks = prober.clone();
        let local = local_services::start(&config, identity, of_catalog, checks, shutdown, tasks)?;
        let own_tls = parts.security.tls.clone();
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
        let mut syncs = Syncs::new(handle.clone());
        syncs.replace(&config.syncs).await;
        let reports = handle.api().reports.clone();
        let node = config.node.name.clone();
        let reporting = sync::send::run(reports, node, access.clone(), cluster.clone());
        spawn_until(shutdown, tasks, reporting);
        spawn_until(
            shutdown,
            tasks,
            mesh::restore_roster(handle.api(), local.clone()).await,
        );
        spawn_until(shutdown, tasks, mesh::announce_envoy(handle.api()));
        spawn_until(
            shutdown,
            tasks,
            local_services::cut_off::announce(handle.api()),
        );
        spawn_until(
            shutdown,
            tasks,
            announce_silent_proxies(handle.api(), local.clone()),
        );
        let mut listeners = Listeners::open(&config, &handle, shutdown, tasks).await?;
        spawn_until(
            shutdown,
            tasks,
            expiry::warn(own_tls.clone(), announce_expiry(pool.clone())),
        );
        gauges::register(&registry, config.clone(), cluster.clone(), pool, own_tls);
        if config.security.runs_sidecars {
            tasks.spawn(boxed(mesh::run_sidecars(handle.api(), local.clone())));
        }
        if config.security.acl_enabled {
            run_with_acl(&handle, &local, shutdown, tasks);
        }
        if let Some(replica) = participant.replica() {
            run_on_server(replica, &handle, shutdown, tasks);
        }
        tasks.extend(participant.serve_consul_agents(&handle));
        tasks.spawn(telemetry.run(Collector::all(&config.telemetry), shutdown.clone()));
        let all = (cluster, federation);
        let dns = (dns_threads, tasks);
        let dns = tribune_dns::open(config.clone(), all, access, &registry, shutdown, dns).await?;
        participant.sync_after_loss(local.clone());
        let mut watches = Watches::new(handle.clone(), Arc::new(ReloadableProber::for_webhooks()));
        watches.replace(watches::of(&config)?).await;
        let mut load_balancers = LoadBalancers::of_agent(handle.clone());
        let prepared = load_balancers
            .prepare(Owner::Agent(&config), ENDING_TIME_MAX)
            .await?;
        load_balancers.replace(prepared)?;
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
            files,
            has_failed: registry.gauge("agent.reload.failed", Vec::new()),
        })
    }

    /// Ends everything in order: watches, listeners, the server. Waiting requests get an answer.
    /// First, the agent leaves its cluster if it `leaves`.
    async fn end(
        mut self,
        reloader: Reloader,
        participant: Participant,
        ended: Result<(), Failure>,
        leaves: bool,
    ) -> Result<(), Failure> {
        if leaves {
            participant.cluster().leave().await;
            let Membership { lan, wan, .. } = &reloader.handle.api().membership;
            tokio::join!(lan.leave(), wan.leave());
        }
        let audit = reloader.handle.api().security.audit.clone();
        let Reloader {
            mut watches,
            listeners,
            load_balancers,
            ..
        } = reloader;
        watches.replace(Vec::new()).await;
        load_balancers.stop().await;
        participant.hand_over().await;
        self.shutdown.cancel();
        participant.end_blocking_queries();
        while self.tasks.join_next().await.is_some() {}
        drop(listeners);
        audit.flush().await;
        ended?;
        participant.stop().await
    }
}

/// Starts what an agent does only with access control.
fn run_with_acl(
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
    let announce = local_services::refused_tokens::announce(handle.api(), local.clone());
    spawn_until(shutdown, tasks, announce);
}

/// Starts what only a server does.
fn run_on_server(
    server: Server,
    handle: &Arc<ApiHandle>,
    shutdown: &CancellationToken,
    tasks: &mut JoinSet<()>,
) {
    let api = handle.api();
    let registry = api.monitoring.telemetry.registry();
    let long_work = api.long_work.0.clone();
    let backups =
        tribune_backup::schedule::run(server.clone(), handle.config(), registry.clone(), long_work);
    spawn_until(shutdown, tasks, backups);
    spawn_until(shutdown, tasks, upkeep::run(server.clone()));
    let config = api.config.clone();
    let access = api.security.access.clone();
    let deletion = tribune_auth::initial_file::delete_when_stored(view_of(&server), config, access);
    spawn_until(shutdown, tasks, deletion);
    spawn_until(
        shutdown,
        tasks,
        crate::copies::run(server.clone(), handle.clone()),
    );
    if api.config.security.connect_enabled {
        spawn_until(shutdown, tasks, roots::run(server.clone()));
    }
    spawn_until(
        shutdown,
        tasks,
        bootstrap_entries::run(server.clone(), handle.clone()),
    );
    spawn_until(
        shutdown,
        tasks,
        tribune_auth::vault_warning::warn_of_history(view_of(&server)),
    );
    if api.security.audit.is_on() {
        spawn_until(shutdown, tasks, audit_session_ends(api.clone()));
    }
    let data_dir = api.config.role.data_dir.clone().filter(|_| !api.config.dev);
    spawn_until(
        shutdown,
        tasks,
        sampling::run(server.clone(), registry.clone(), data_dir.clone()),
    );
    if let Some(path) = data_dir {
        tasks.spawn(boxed(data_dir::mark_log(
            server.clone(),
            path,
            shutdown.clone(),
        )));
    }

    gauges::register_state(registry, api.config.clone(), move || server.view());
}

fn view_of(server: &Server) -> impl Fn() -> View + use<> {
    let server = server.clone();
    move || server.view()
}

/// Names the day on which a certificate ends in a tag of this agent.
fn announce_expiry(pool: Arc<LanPool>) -> impl Fn(Option<String>) -> Task {
    move |day| {
        let pool = pool.clone();
        // Setting a tag fails only after this agent has left the pool.
        boxed(async move { _ = pool.set_tags([(CERTIFICATE_END, day.as_deref())]).await })
    }
}

#[expect(clippy::print_stdout, reason = "the banner comes before the log")]
fn banner(config: &RuntimeConfig, identity: &Identity) {
    let addresses = |all: &[ListenAddress]| {
        let texts: Vec<String> = all.iter().map(ToString::to_string).collect();
        texts.join(", ")
    };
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
    println!("               HTTP: {}", addresses(&config.network.http));
    if !config.network.https.is_empty() {
        println!("              HTTPS: {}", addresses(&config.network.https));
    }
    println!("                DNS: {}", dns.join(", "));
    println!("\n==> Log data will now stream in as it occurs:\n");
}

fn spawn_until(
    shutdown: &CancellationToken,
    tasks: &mut JoinSet<()>,
    work: impl Future<Output = ()> + Send + 'static,
) {
    tasks.spawn(until(shutdown.clone(), boxed(work)));
}

fn until(shutdown: CancellationToken, work: Task) -> Task {
    boxed(async { _ = shutdown.run_until_cancelled_owned(work).await })
}
