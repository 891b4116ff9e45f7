//! Problems in English: what is wrong, and what to do. The web UI has its own texts for each kind.

use tribune_api::visible;
use tribune_state::config_entry::WILDCARD;

use crate::finding::ELLIPSIS;
use crate::report::ProblemKind::{self, *};
use crate::report::{Area, Problem, Severity, Subject, UncheckedReason};

pub(crate) fn summary(problem: &Problem) -> String {
    let Subject {
        service,
        node,
        check,
        datacenter,
        prefix,
        ..
    } = &problem.subject;
    let count = problem.count;
    let total = problem.total;
    let nodes = &problem.nodes;
    let share = format!("{service}: {count} of {}", counted(total, "instance"));
    let verb = |one: &'static str, many: &'static str| if count == 1 { one } else { many };
    let is_unavailable = problem.unavailable.count > 0;
    match problem.kind {
        NoServers => "This agent reaches no server.".to_owned(),
        NoLeader => {
            "The servers have no leader, or this one cannot reach it, so writes fail.".to_owned()
        }
        Standby => "This cluster is in standby, and accepts no writes.".to_owned(),
        ConsulServers => "Consul's servers are in the gossip pool.".to_owned(),
        ConsulAgentsUnserved => "Not all servers serve Consul's agents.".to_owned(),
        ConsulAgentStreams => format!("Consul's agent on {node} tries to stream."),
        ConsulAgentCertificate => format!("Consul's agent on {node} needs a certificate."),
        ClockDiffers => format!("The clock of the server {node} differs from the others."),
        ServerUnhealthy => format!("The server {node} is not healthy."),
        DiskFailing => format!("The disk of the server {node} needs attention."),
        TooFewServers => "The datacenter has too few servers.".to_owned(),
        DatacenterUnreachable => format!("The datacenter {datacenter} does not answer."),
        DatacenterNoLeader => format!("The datacenter {datacenter} has no leader."),
        DatacenterNameShared => format!("Several clusters are named {datacenter}."),
        PrimaryDisputed => "The datacenters disagree about which is the primary.".to_owned(),
        NodeLost => format!(
            "The node {node} is lost, with {}.",
            counted(total, "instance")
        ),
        NodeCutOff if problem.nodes.count > 1 => format!(
            "At least {} nodes are cut off, so the catalog may be wrong about them.",
            problem.nodes.count
        ),
        NodeCutOff => format!("The node {node} is cut off, so the catalog may be wrong about it."),
        NodeCheckFailing => format!("A check of the node {node} fails."),
        TokenRefused => format!("The catalog may be wrong about the node {node}."),
        ServiceFailing if is_unavailable => format!("{service} has no healthy instance."),
        ServiceFailing => format!("{share} {} not pass.", verb("does", "do")),
        SidecarFailing if is_unavailable => format!("{service} has no healthy sidecar."),
        SidecarFailing => format!("{share} {} a failing sidecar.", verb("has", "have")),
        ProxyFailing => {
            format!(
                "{share} {} a proxy that hangs or cannot open a port.",
                verb("has", "have")
            )
        }
        CallsFailing if datacenter.is_empty() => format!("Calls to {service} fail."),
        CallsFailing => format!("Calls to {service} in {datacenter} fail."),
        CallsDenied => format!("Calls from {} to {service} are denied.", problem.callers),
        ProxyOutdated => format!(
            "{share} {} a proxy that is out of date.",
            verb("has", "have")
        ),
        ConfigurationRefused if problem.nodes.count == 1 => {
            format!("The node {node} cannot apply its configuration from {prefix:?}.")
        }
        ConfigurationRefused => format!(
            "{} nodes cannot apply their configuration from {prefix:?}.",
            problem.nodes.count
        ),
        RolloutFailed => format!("The staged rollout of {prefix:?} has failed."),
        CopyFailing => format!("Copying from the datacenter {datacenter} does not keep up."),
        CopyDiffers => format!("Some copied rows differ from those in {datacenter}."),
        CertificateExpiring => of_expiring(problem, &format!("A certificate of {nodes}")),
        BalancerFailing | BalancerTags | BalancerCertificate => of_balancer(problem),
        CaExpiring => of_expiring(problem, "The root of the built-in CA"),
        CaNotValidYet => "The root of the built-in CA is not valid yet.".to_owned(),
        OldRootKept => format!("An old root of the built-in CA stays trusted for {datacenter}."),
        BackupFailed => "The last backup failed.".to_owned(),
        BackupLate => "Backups are late.".to_owned(),
        CheckFlapping => format!("The check {check} on {node} is flapping."),
        ReleasesDiffer => format!("The agents run {count} different releases."),
        NodeMaintenance => format!("The node {node} is in maintenance."),
        ServiceMaintenance => format!("{share} {} in maintenance.", verb("is", "are")),
        ServiceDrained => format!("{share} {} drained.", verb("is", "are")),
        Other => String::new(),
    }
}

fn of_expiring(problem: &Problem, certificate: &str) -> String {
    let expires = &problem.subject.expires;
    match problem.severity {
        Severity::Critical => format!("{certificate} has expired or expires today: {expires}."),
        Severity::Warning => format!("{certificate} is valid until {expires}."),
    }
}

fn of_balancer(problem: &Problem) -> String {
    let start = format!("A load balancer on {}", problem.nodes);
    match (problem.kind, problem.severity) {
        (BalancerCertificate, _) => of_balancer_certificate(problem),
        (BalancerTags, _) => format!("{start} refuses tags of {}.", problem.subject.service),
        (_, Severity::Critical) => format!("{start} cannot serve some or all of its routes."),
        (_, Severity::Warning) => format!("{start} may be out of date."),
    }
}

fn of_balancer_certificate(
    Problem {
        subject,
        nodes,
        severity,
        ..
    }: &Problem,
) -> String {
    let Subject {
        certificate,
        expires,
        ..
    } = subject;
    let state = match severity {
        _ if expires.is_empty() => "is not available".to_owned(),
        Severity::Critical => format!("has expired or expires today: {expires}"),
        Severity::Warning => format!("needs attention, and is valid until {expires}"),
    };
    format!("The certificate {certificate} of a load balancer on {nodes} {state}.")
}

pub(crate) const GET_DATA: &str = "Move data in with tribune migrate run, or restore a backup and \
    run tribune operator mode -set=serving.";
pub(crate) const REMOVE_STRAY: &str = "If the cluster that you asked is the stray one, stop its \
    servers, and run tribune force-leave for each. Keep the other cluster running.";
pub(crate) const STOP_AFTER_WAY_BACK: &str = "If a move is under way, finish or undo it with \
    tribune migrate run or back. If the way back is complete, you can stop this cluster's servers.";
pub(crate) const REMOVE_AFTER_STANDBY: &str = "The catalog does not change in standby. Once this \
    cluster serves, start the agent or run tribune force-leave.";

/// It leads to the command, if the kind has one.
pub(crate) fn next_step(kind: ProblemKind) -> &'static str {
    match kind {
        NoServers => "Check the servers, the firewall and TLS. SIGHUP reloads without servers.",
        NoLeader => "Start the servers that have failed, or repair the links to them.",
        Standby => "If a move is under way, finish or undo it with tribune migrate run or back.",
        ConsulServers => "Stop them, and keep them from starting again.",
        ConsulAgentsUnserved => "Set serve_consul_agents on every server, and the mode to serving.",
        ConsulAgentStreams => "Set use_streaming_backend = false on Consul's agents.",
        ConsulAgentCertificate => {
            "After a rebuild, restore the backup. Otherwise, find its name in the servers' logs."
        }
        ClockDiffers => "Correct its clock, because it dates and checks certificates and tokens.",
        ServerUnhealthy => "Start or repair it before you stop any other server.",
        DiskFailing => "Free some space or repair the disk. The server's log has the details.",
        TooFewServers => {
            "Add a server, or keep an odd number, set bootstrap_expect to it, and restart."
        }
        DatacenterUnreachable => "Check that its servers run, and test the links to them.",
        DatacenterNoLeader => "Find the servers that have failed there, and start them again.",
        DatacenterNameShared => "Stop or rename all but one of them.",
        PrimaryDisputed => "See which one each names, then finish the move or promote one.",
        NodeLost => "Start its agent again. If the machine is gone for good, remove the node.",
        NodeCutOff => "Check TLS and the firewall; its log has the error. Reload it with SIGHUP.",
        NodeCheckFailing => "Fix what the check reports on that node.",
        TokenRefused => "Find the token. Replace it, or register again with a valid one.",
        ServiceFailing => "Fix what the check reports, and see which instances clients still get.",
        SidecarFailing => "Start the proxy on that node, or read its log.",
        ProxyFailing => "Restart a proxy that hangs. Free a port that is taken, or choose another.",
        CallsFailing => "Find the step at which the calls fail.",
        CallsDenied => "Allow the calls with an intention, or remove the upstream from the caller.",
        ProxyOutdated => "Fix what its check says, or restart it, with a new token if needed.",
        ConfigurationRefused => "See the error of each node, then correct or undo the change.",
        RolloutFailed => "Correct the keys, and push them again.",
        CopyFailing => "Test the links and the replication token.",
        CopyDiffers => "See the rows, and choose which version to keep.",
        CertificateExpiring => "Find its file on that node, replace it, and send the agent SIGHUP.",
        BalancerTags => "Correct the tags of the service, or the settings of the balancer.",
        BalancerCertificate | BalancerFailing => {
            "Fix the cause. The balancer tries again by itself."
        }
        CaExpiring => "Replace the root. If that fails, the error says why.",
        CaNotValidYet => "Check the clocks of the servers. Once they are right, replace the root.",
        OldRootKept => "Bring that datacenter back. If it is gone for good, remove it.",
        BackupFailed => "Repair the destination. The leader tries again within a minute.",
        BackupLate => "Give every server the same backup block, and read the leader's log.",
        CheckFlapping => "Find out why it changes, or raise its failures_before_critical.",
        ReleasesDiffer => "Finish the upgrade, servers first.",
        NodeMaintenance | ServiceMaintenance => "When the work is done, end it on that node.",
        ServiceDrained => {
            "When the work is done, end the drain in the web UI, or with PUT \
             /v1/node/drain/NODE?service-id=ID&enable=false."
        }
        Other => "",
    }
}

/// None if the kind has none, or a name cannot be typed. `remote` is the datacenter of the problem,
/// for a viewer in another one.
pub(crate) fn command(problem: &Problem, remote: Option<&str>) -> Option<String> {
    let Subject {
        service,
        node,
        service_id,
        caller,
        datacenter,
        prefix,
        ..
    } = &problem.subject;
    let of_servers = |name: &str, arguments: &[&str]| {
        let flag = remote.map(|datacenter| format!("-datacenter={datacenter}"));
        command_line(name, flag, arguments)
    };
    // It must run on a certain node, or at least in the datacenter.
    let of_agent = |name: &str| command_line(name, None, &[]);
    match problem.kind {
        NoServers => of_agent("members"),
        NoLeader | ReleasesDiffer if remote.is_none() => of_agent("members"),
        ServerUnhealthy | DiskFailing | TooFewServers => {
            of_servers("operator autopilot state", &[])
        }
        Standby | ConsulServers | ConsulAgentsUnserved => of_servers("operator mode", &[]),
        DatacenterUnreachable | CopyFailing => of_servers("why datacenter", &[datacenter]),
        DatacenterNoLeader => {
            command_line("status", Some(format!("-datacenter={datacenter}")), &[])
        }
        DatacenterNameShared | PrimaryDisputed => of_agent("operator datacenters"),
        NodeLost if problem.next_step == REMOVE_AFTER_STANDBY => None,
        NodeLost if remote.is_none() => command_line("force-leave", None, &[node]),
        ServiceFailing => of_servers("why service", &[service]),
        CheckFlapping if !service.is_empty() => of_servers("why service", &[service]),
        SidecarFailing if problem.callers.count > 0 => {
            of_servers("why connection", &[problem.callers.names.first()?, service])
        }
        CallsFailing if !datacenter.is_empty() => {
            command_line("status", Some(format!("-datacenter={datacenter}")), &[])
        }
        CallsFailing | CallsDenied => of_servers("why connection", &[caller, service]),
        BalancerFailing | BalancerTags => of_agent("lb routes"),
        TokenRefused => of_servers("acl report", &[]),
        ConfigurationRefused => of_servers("kv applied", &[prefix]),
        RolloutFailed => of_servers("kv steps", &[prefix]),
        CopyDiffers => of_servers("operator copies", &[]),
        CertificateExpiring => of_agent("operator certificates"),
        CaExpiring | CaNotValidYet if remote.is_none() => of_agent("operator certificates -rotate"),
        OldRootKept => of_servers("operator remove-datacenter", &[datacenter]),
        BackupFailed | BackupLate => of_servers("operator backup", &[]),
        NodeMaintenance => of_agent("maint -disable"),
        ServiceMaintenance => command_line(
            "maint -disable",
            Some(format!("-service={service_id}")),
            &[],
        ),
        _ => None,
    }
}

fn command_line(name: &str, flag: Option<String>, arguments: &[&str]) -> Option<String> {
    let is_plain = |word: &&str| !word.starts_with('-') && *word != WILDCARD;
    if !arguments.iter().all(is_plain) {
        return None;
    }
    let mut line = format!("tribune {name}");
    for word in flag.as_deref().iter().chain(arguments) {
        if word.ends_with(ELLIPSIS) || visible::line(word) != **word {
            return None;
        }
        let is_safe = |sign: char| sign.is_ascii_alphanumeric() || "/._-=:".contains(sign);
        line.push(' ');
        if !word.is_empty() && word.chars().all(is_safe) {
            line.push_str(word)
        } else {
            line.push_str(&format!("'{}'", word.replace('\'', r"'\''")))
        }
    }
    Some(line)
}

pub(crate) fn unchecked(areas: &[Area], reason: UncheckedReason, detail: &str) -> String {
    let why = match reason {
        UncheckedReason::Permission if detail.starts_with("operator") => {
            format!("the token lacks {detail}")
        }
        UncheckedReason::Permission => format!("the token lacks {detail} for some or all names"),
        UncheckedReason::Blocked => "this agent's block_endpoints hides them".to_owned(),
        UncheckedReason::NoServers => "no server answers".to_owned(),
        UncheckedReason::NoLeader => "there is no leader".to_owned(),
        UncheckedReason::LeaderSilent => "the leader does not answer".to_owned(),
        UncheckedReason::OldServers => "a server runs an older release; upgrade it".to_owned(),
        UncheckedReason::ServerBehind => "the server that answers lacks recent changes".to_owned(),
        UncheckedReason::NotAsked => format!("{detail} has not been asked yet"),
        UncheckedReason::NotReported => format!("Envoy reports none, and runs on {detail}"),
        UncheckedReason::Other => String::new(),
    };
    if areas == Area::ALL {
        return format!("everything: {why}");
    }
    let names = areas.iter().map(|area| area.name());
    format!("{}: {why}", Vec::from_iter(names).join(", "))
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
