//! `operator feature`: the feature gates of the cluster.
//!
//! Source: Consul 2.1 documentation, "Consul Operator Feature".

use tribune_cli_base::output::{FORMAT_FLAG, show, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::api::operator::feature::FeatureGate;

/// The value of `-cas` that turns check-and-set off, so that the feature gate is written
/// unconditionally.
const ANY_INDEX: u64 = 0;

pub const COMMAND: Command = Command {
    name: "operator feature",
    synopsis: "Shows and sets the feature gates",
    arguments: "<subcommand> [options]",
    help: "
Shows and sets feature gates, which switch on experimental features of
Consul's service mesh. Tribune stores them for compatibility, but they have no
effect.

    $ {program} operator feature list
    $ {program} operator feature set consul-ai enabled
",
    ..Command::PARENT
};

pub const LIST: Command = Command {
    name: "operator feature list",
    synopsis: "Lists the feature gates",
    help: "
Lists the feature gates of the cluster with their states.

    $ {program} operator feature list
",
    flags: &[FORMAT_FLAG],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(list),
    ..Command::FOR_SERVERS
};

pub const GET: Command = Command {
    name: "operator feature get",
    synopsis: "Shows a feature gate",
    arguments: "[options] <name>",
    help: "
Shows the state of one feature gate.

    $ {program} operator feature get consul-ai
",
    flags: &[FORMAT_FLAG],
    word_rule: WordRule::FlagsAnywhere,
    run: Run::Flags(get),
    ..Command::FOR_SERVERS
};

pub const SET: Command = Command {
    name: "operator feature set",
    synopsis: "Sets a feature gate",
    arguments: "[options] <name> <enabled|disabled>",
    help: "
Enables or disables a feature gate for all servers.

    $ {program} operator feature set consul-ai enabled
",
    flags: &[
        Flag::text(
            "cas",
            "Set the gate only if the policy index of the feature gates still has this value. The \
             default, 0, skips this check.",
        ),
        FORMAT_FLAG,
    ],
    word_rule: WordRule::FlagsAnywhere,
    run: Run::Flags(set),
    ..Command::FOR_SERVERS
};

fn list(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let client = console.client(flags)?;
    let found = console.wait(client.operator().features(), "Error listing feature gates")?;
    if found.is_empty() {
        console.error("There are no feature gates until all servers support them: try again later");
    }
    show(console, as_json, found.as_slice(), gates_table);
    Ok(())
}

fn get(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let [name] = flags.words.as_slice() else {
        return Err(Failure::with_usage("Specify the name of one feature gate"));
    };
    let client = console.client(flags)?;
    let found = console.wait(
        client.operator().feature(name),
        "Error reading the feature gate",
    )?;
    show(console, as_json, [found].as_slice(), gates_table);
    Ok(())
}

fn set(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let [name, state] = flags.words.as_slice() else {
        return Err(Failure::with_usage(
            "Specify the name of a feature gate, and its new state",
        ));
    };
    let enabled = match state.as_str() {
        "enabled" | "true" => true,
        "disabled" | "false" => false,
        other => {
            let why = format!("The state must be \"enabled\" or \"disabled\", not {other:?}");
            return Err(Failure::with_usage(why));
        }
    };
    let cas = match flags.text_or("cas", "") {
        // Treat `null` like a missing flag. A script may take the index from JSON, and a tool such
        // as `jq` prints `null` for an absent field.
        "" | "null" => ANY_INDEX,
        text => text.parse().map_err(|_| {
            Failure::with_usage(format!("invalid value {text:?} for flag -cas: parse error"))
        })?,
    };
    let client = console.client(flags)?;
    let write = client.operator().set_feature(name, enabled, cas);
    let changed = console.wait(write, "Error setting the feature gate")?;
    if !changed.applied {
        return Err(Failure::text(format!(
            "Feature gate was not updated because policy index {cas} did not match"
        )));
    }
    show(console, as_json, [changed.feature].as_slice(), gates_table);
    Ok(())
}

fn gates_table(gates: &[FeatureGate]) -> String {
    let headings = [
        "Name",
        "Stage",
        "Desired",
        "Effective",
        "Eligible",
        "Source",
        "Reason",
        "Min Version",
        "Policy Index",
        "Status Index",
    ];
    let mut rows = Vec::new();
    if !gates.is_empty() {
        rows.push(headings.map(str::to_owned).to_vec());
    }
    rows.extend(gates.iter().map(row));
    table(&rows)
}

fn row(gate: &FeatureGate) -> Vec<String> {
    vec![
        gate.name.clone(),
        gate.stage.clone(),
        gate.desired_enabled.to_string(),
        gate.effective_enabled.to_string(),
        gate.eligible.to_string(),
        gate.source.clone(),
        gate.reason.clone(),
        gate.min_version.clone(),
        gate.policy_index.to_string(),
        gate.status_index.to_string(),
    ]
}
