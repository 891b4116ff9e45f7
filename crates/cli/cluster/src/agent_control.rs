//! Small commands that control a running agent.

use tribune_cli_base::console::runtime;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule, help};
use tribune_client::api::visible;

/// `force-leave`: marks a failed member as one that left.
pub const FORCE_LEAVE: Command = Command {
    name: "force-leave",
    synopsis: "Marks a failed member as having left",
    arguments: "[options] NODE",
    help: "
Marks a failed member as having left, so that the others do not wait for it.
A member that is still running is not removed.

    $ {program} force-leave node7
",
    flags: &[
        Flag::bool("prune", "Remove the member immediately."),
        Flag::bool("wan", "Remove a server from the WAN pool."),
    ],
    run: Run::Flags(force_leave),
    ..Command::FOR_AGENT
};

/// Source: Consul 2.1 documentation, "Commands".
fn force_leave(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let [node] = flags.words.as_slice() else {
        return Err(Failure::with_usage(
            "A single node name must be specified to force leave.",
        ));
    };
    let client = console.client(flags)?;
    let leave = client.agent().force_leave(node, flags.bool("prune"));
    let leave = if flags.bool("wan") {
        leave.option("wan", 1)
    } else {
        leave
    };
    console.wait(leave, "Error force leaving")
}

/// `info`: the agent's figures, by subsystem.
pub const INFO: Command = Command {
    name: "info",
    synopsis: "Shows statistics of the agent",
    help: "
Shows statistics of the agent and its subsystems.
",
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(info),
    ..Command::FOR_AGENT
};

/// Source: transcripts/cli/general.txt.
fn info(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    let itself = console.wait(client.agent().itself(), "Error querying agent")?;
    for (group, numbers) in &itself.stats {
        console.line(&format!("{group}:"));
        for (name, value) in numbers {
            console.print(&format!(
                "\t{} = {}\n",
                visible::line(name),
                visible::line(value)
            ));
        }
    }
    Ok(())
}

/// `join`: makes the agent join the pool of others.
pub const JOIN: Command = Command {
    name: "join",
    synopsis: "Makes the agent join others",
    arguments: "[options] ADDRESS...",
    help: "
Makes the agent join the pool that the agents at these addresses belong to.

    $ {program} join 10.0.0.2 10.0.0.3:8301
",
    flags: &[Flag::bool("wan", "Join the servers of other datacenters.")],
    run: Run::Flags(join),
    ..Command::FOR_AGENT
};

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
    let mut joined = 0_usize;
    for address in &flags.words {
        let join = client.agent().join(address);
        let join = if flags.bool("wan") {
            join.option("wan", 1)
        } else {
            join
        };
        match console.wait(join, &format!("Error joining address '{address}'")) {
            Ok(()) => joined += 1,
            Err(failure) => console.error_lines(&failure.text.unwrap_or_default()),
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

/// `leave`: the agent leaves the cluster and stops.
pub const LEAVE: Command = Command {
    name: "leave",
    synopsis: "Makes the agent leave the cluster and stop",
    help: "
Makes the agent leave the cluster and shut down. Unlike a crash, a leave makes
the others forget its services immediately.
",
    word_rule: WordRule::CountedByCommand,
    run: Run::Flags(leave),
    ..Command::FOR_AGENT
};

/// Source: transcripts/cli/leave.txt.
fn leave(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    if !flags.words.is_empty() {
        console.print(&help::command(console.program(), &LEAVE, &[]));
        let found = flags.words.join(" ");
        return Err(Failure::text(format!(
            "Error found unexpected args: [{found}]"
        )));
    }
    let client = console.client(flags)?;
    console.wait(client.agent().leave(), "Error leaving")?;
    console.line("Graceful leave complete");
    Ok(())
}

/// `reload`: the agent reads its configuration again.
pub const RELOAD: Command = Command {
    name: "reload",
    synopsis: "Makes the agent read its configuration again",
    help: "
Makes the agent read its configuration files again, as SIGHUP does.
",
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(reload),
    ..Command::FOR_AGENT
};

fn reload(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    // `Console::wait` would escape the line breaks between the mistakes in the configuration. The
    // agent has already escaped the text that they quote.
    let reloaded = runtime()?.block_on(client.agent().reload().into_future());
    reloaded.map_err(|error| Failure::multiline(format!("Error reloading: {error}")))?;
    console.line("Configuration reload triggered");
    Ok(())
}
