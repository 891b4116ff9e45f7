//! Small commands that control a running agent: `force-leave`, `info`, `join`, `leave` and
//! `reload`.

use tribune_cli_base::console::runtime;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule, help, hints};
use tribune_client::api::visible;
use tribune_config::GossipPool;

pub const FORCE_LEAVE: Command = Command {
    name: "force-leave",
    synopsis: "Marks a failed member as having left",
    arguments: "[options] NODE",
    help: "
Marks a failed node as having left, so that the cluster stops waiting for it
to come back. Use this when a machine is gone for good. A node that is still
running is not removed.

    $ {program} force-leave node7
",
    flags: &[
        Flag::bool(
            "prune",
            "Also remove the node from the list of members immediately.",
        ),
        Flag::bool(
            "wan",
            "Remove a server from the WAN gossip pool, which connects datacenters.",
        ),
    ],
    run: Run::Flags(force_leave),
    ..Command::FOR_AGENT
};

/// Runs `force-leave`, which marks a node as having left the gossip pool.
///
/// Source: Consul 2.1 documentation, "Commands".
fn force_leave(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let [node] = flags.words.as_slice() else {
        return Err(Failure::with_usage(
            "A single node name must be specified to force leave.",
        ));
    };
    let client = console.client(flags)?;
    let mut leave = client.agent().force_leave(node, flags.bool("prune"));
    if flags.bool("wan") {
        leave = leave.option("wan", 1);
    }
    console.wait(leave, "Error force leaving")
}

pub const INFO: Command = Command {
    name: "info",
    synopsis: "Shows statistics about the agent",
    help: "
Shows statistics about the agent and its subsystems, such as Raft and gossip.

    $ {program} info
",
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(info),
    ..Command::FOR_AGENT
};

/// Runs `info`, which prints the agent's statistics, grouped by subsystem.
///
/// Source: Consul's output, as recorded in transcripts/cli/general.txt.
fn info(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    let agent = console.wait(client.agent().itself(), "Error querying agent")?;
    for (subsystem, stats) in &agent.stats {
        console.line(&format!("{subsystem}:"));
        for (name, value) in stats {
            console.print(&format!(
                "\t{} = {}\n",
                visible::line(name),
                visible::line(value)
            ));
        }
    }
    Ok(())
}

pub const JOIN: Command = Command {
    name: "join",
    synopsis: "Joins the agent to a cluster",
    arguments: "[options] ADDRESS...",
    help: "
Joins the agent to a cluster. Give the address of at least one agent that is
already a member. To join automatically at every start, set retry_join in the
configuration instead.

    $ {program} join 10.0.0.2 10.0.0.3:8301
",
    flags: &[Flag::bool("wan", "Join the servers of other datacenters.")],
    run: Run::Flags(join),
    ..Command::FOR_AGENT
};

/// Runs `join`, which tells the agent to join the agents at the given addresses.
///
/// Source: Consul 2.1 documentation, "Commands".
fn join(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    if flags.words.is_empty() {
        return Err(Failure::with_usage(
            "At least one address to join must be specified.",
        ));
    }
    if flags.words.iter().any(|word| word.contains("provider=")) {
        return Err(Failure::text(
            "Cloud auto-join works only in retry_join: give an address here",
        ));
    }
    let client = console.client(flags)?;
    let pool = if flags.bool("wan") {
        GossipPool::Wan
    } else {
        GossipPool::Lan
    };
    let mut joined = 0_usize;
    for address in &flags.words {
        let mut join = client.agent().join(address);
        if pool == GossipPool::Wan {
            join = join.option("wan", 1);
        }
        match console.wait(join, &format!("Error joining address '{address}'")) {
            Ok(()) => joined += 1,
            Err(failure) => {
                console.error_lines(&failure.text.unwrap_or_default());
                // The port is not to blame if the agent was unreachable or refused the request.
                if !hints::has_obstacle(&client)
                    && let Some(advice) = pool.port_advice(address)
                {
                    console.notice(&format!("Hint: {advice}."));
                }
            }
        }
    }
    if joined == 0 {
        return Err(Failure::text("Failed to join any nodes."));
    }
    console.line(&format!(
        "Successfully joined cluster by contacting {joined} nodes."
    ));
    Ok(())
}

pub const LEAVE: Command = Command {
    name: "leave",
    synopsis: "Makes the agent leave the cluster and stop",
    help: "
Makes the agent leave the cluster gracefully and shut down. The cluster
removes the agent's services immediately, instead of marking the node as
failed.

    $ {program} leave
",
    word_rule: WordRule::CountedByCommand,
    run: Run::Flags(leave),
    ..Command::FOR_AGENT
};

/// Runs `leave`, which makes the agent leave the cluster gracefully and shut down.
///
/// Source: Consul's output, as recorded in transcripts/cli/leave.txt.
fn leave(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    if !flags.words.is_empty() {
        let subcommands = &[];
        console.print(&help::command(console.program(), &LEAVE, subcommands));
        let unexpected = flags.words.join(" ");
        return Err(Failure::text(format!(
            "Error found unexpected args: [{unexpected}]"
        )));
    }
    let client = console.client(flags)?;
    console.wait(client.agent().leave(), "Error leaving")?;
    console.line("Graceful leave complete");
    Ok(())
}

pub const RELOAD: Command = Command {
    name: "reload",
    synopsis: "Reloads the agent's configuration",
    help: "
Makes the agent read its configuration files again, as SIGHUP does. Some
settings take effect only after a restart. If you have changed any of those,
the command names them in a warning, and still succeeds.

    $ {program} reload
",
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(reload),
    ..Command::FOR_AGENT
};

fn reload(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    // `Console::wait` is not used here, because it would escape the line breaks between the errors
    // in the configuration. The agent has already escaped the text that those errors quote.
    let reloaded = runtime()?.block_on(client.agent().reload_with_report().into_future());
    let report =
        reloaded.map_err(|error| Failure::multiline(format!("Error reloading: {error}")))?;
    console.line("Configuration reload triggered");
    if !report.restart_keys.is_empty() {
        console.notice(&format!(
            "Warning: restart the agent to apply the changes to these keys: {}",
            report.restart_keys.join(", ")
        ));
    }
    Ok(())
}
