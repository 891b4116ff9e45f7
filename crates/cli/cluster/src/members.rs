//! The `members` command: prints a table of the cluster's members, as the agent sees them. Most
//! columns come from the tags that each member announces by gossip.

use std::cmp::Ordering;

use regex_lite::Regex;
use tribune_api::address::host_and_port;
use tribune_cli_base::output::table;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::api::agent::Member;
use tribune_client::api::messages;
use tribune_ordering::Order as _;

use super::event::unclosed_group_error;

pub const COMMAND: Command = Command {
    name: "members",
    synopsis: "Lists the members of the cluster",
    help: "
Lists the servers and client agents that this agent knows, each with its
address and its status: alive, leaving, left or failed.

    $ {program} members
    $ {program} members -status=failed
    $ {program} members -filter='Tags.dc == \"dc1\"'

With access control on, the list contains only the nodes that your token may
read. The exit code is 2 if the list is empty.
",
    flags: &[
        Flag::bool(
            "detailed",
            "Show all gossip tags of each member, instead of the usual columns.",
        ),
        Flag::text(
            "filter",
            "List only the members that match this filter expression. By default, all members \
             are listed.",
        ),
        Flag::text(
            "segment",
            "List only the members of this network segment (Consul Enterprise). Defaults to all \
             segments.",
        ),
        Flag::text(
            "status",
            "List only the members whose status matches this regular expression. Defaults to \
             any status.",
        ),
        Flag::bool(
            "wan",
            "List the servers of all datacenters, instead of the agents of this one.",
        ),
    ],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

/// The exit code if no member matches. Source: Consul's behaviour, as recorded in
/// transcripts/cli/acl.txt.
const EXIT_NO_MATCH: u8 = 2;
/// The segment name that selects all segments. Source: Consul's behaviour, as recorded in
/// transcripts/cli/leave.txt.
const SEGMENT_ALL: &str = "_all";
/// The names of a member's statuses, indexed by their numbers in the HTTP API.
const STATUS_NAMES: [&str; 5] = ["none", "alive", "leaving", "left", "failed"];
const STATUS_LEFT: i64 = 3;
/// Tribune's agents append this to their `build` tag.
const TRIBUNE_BUILD_SUFFIX: &str = ":tribune";
const PARTITION_TAG: &str = "ap";
const SEGMENT_TAG: &str = "segment";

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let status_pattern = compile_status_pattern(flags.text_or("status", ""))?;
    let client = console.client(flags)?;
    let mut request = client.agent().members();
    if flags.bool("wan") {
        request = request.option("wan", 1);
    }
    if let Some(segment) = flags.text("segment") {
        request = request.option("segment", segment);
    } else if !flags.bool("wan") {
        // Without `-segment`, ask for all segments. Do so only for the LAN pool, because servers
        // refuse the `segment` parameter for the WAN pool.
        request = request.option("segment", SEGMENT_ALL);
    }
    if let Some(expression) = flags.given("filter") {
        request = request.filter(expression);
    }
    let mut members = console.wait(request, "Error retrieving members")?;
    members.retain(|member| status_pattern.is_match(status(member)));
    if members.is_empty() {
        return Err(Failure::code(EXIT_NO_MATCH));
    }
    members.iter_mut().for_each(fill_in_segment_and_partition);
    members.order_by(servers_first_then_by_name);
    let rows = if flags.bool("detailed") {
        detailed_rows(&members)
    } else {
        let shows_commit = !console.is_consul();
        summary_rows(&members, shows_commit)
    };
    console.print(&table(&rows));
    // The warning about a missing leader appears only on a terminal, so that scripts get Consul's
    // output.
    if console.is_terminal()
        && let Some(agent_info) = console.try_wait(client.agent().itself())
        && let Some(cause) = agent_info
            .stats
            .get("consul")
            .and_then(|stats| stats.get("no_leader"))
    {
        console.error(&messages::no_leader(cause));
    }
    Ok(())
}

fn servers_first_then_by_name(a: &Member, b: &Member) -> Ordering {
    // "server" follows "client" in the alphabet, hence the reversal.
    let servers_first = agent_type(a).cmp(agent_type(b)).reverse();
    servers_first.then_with(|| a.name.cmp(&b.name))
}

fn compile_status_pattern(pattern: &str) -> Result<Regex, Failure> {
    let refuse = |why: String| Failure::text(format!("Failed to compile status regexp: {why}"));
    if let Some(why) = unclosed_group_error(pattern) {
        return Err(refuse(why));
    }
    Regex::new(pattern).map_err(|error| refuse(error.to_string()))
}

/// Sets the segment and partition tags to the values that Consul's command shows for them.
fn fill_in_segment_and_partition(member: &mut Member) {
    let segment = match (agent_type(member), tag(member, SEGMENT_TAG)) {
        ("server", _) => "<all>".to_string(),
        (_, "") => "<default>".to_string(),
        (_, segment) => segment.to_string(),
    };
    member.tags.insert(SEGMENT_TAG.to_string(), segment);
    member
        .tags
        .entry(PARTITION_TAG.to_string())
        .or_insert_with(|| "default".to_string());
}

fn status(member: &Member) -> &'static str {
    let index = usize::try_from(member.status).ok();
    index
        .and_then(|index| STATUS_NAMES.get(index).copied())
        .unwrap_or("none")
}

fn tag<'a>(member: &'a Member, name: &str) -> &'a str {
    member.tags.get(name).map_or("", String::as_str)
}

/// Returns `server` or `client`. In gossip tags, these roles are called `consul` and `node`.
fn agent_type(member: &Member) -> &'static str {
    match tag(member, "role") {
        "consul" => "server",
        "node" => "client",
        _ => "",
    }
}

/// Returns the version to show for a member, from its `build` gossip tag. For a Consul agent, this
/// is the Consul version. For a Tribune agent, it is the Consul version whose API it offers,
/// followed by its commit, if known, and its Tribune version.
pub(super) fn build(member: &Member) -> &str {
    let build = tag(member, "build");
    build
        .strip_suffix(TRIBUNE_BUILD_SUFFIX)
        .unwrap_or_else(|| without_commit(build))
}

/// Returns the version from a build of the form `VERSION:COMMIT`.
fn without_commit(build: &str) -> &str {
    build.split_once(':').map_or(build, |(version, _)| version)
}

fn address(member: &Member) -> String {
    host_and_port(&member.addr, member.port)
}

/// Returns the default table. With `shows_commit`, it distinguishes different builds of one
/// release.
fn summary_rows(members: &[Member], shows_commit: bool) -> Vec<Vec<String>> {
    let head = [
        "Node",
        "Address",
        "Status",
        "Type",
        "Build",
        "Protocol",
        "DC",
        "Partition",
        "Segment",
    ];
    let mut rows = vec![head.map(str::to_string).to_vec()];
    rows.extend(
        members
            .iter()
            .map(|member| summary_row(member, shows_commit)),
    );
    rows
}

fn summary_row(member: &Member, shows_commit: bool) -> Vec<String> {
    let mut build = build(member);
    if !shows_commit {
        build = without_commit(build);
    }
    if build.is_empty() {
        build = "unknown";
    }

    // A member that has left no longer announces its protocol version in a tag.
    let protocol_tag = tag(member, "vsn");
    let protocol = if member.status == STATUS_LEFT || protocol_tag.is_empty() {
        member.protocol_cur.to_string()
    } else {
        protocol_tag.to_owned()
    };

    vec![
        member.name.clone(),
        address(member),
        status(member).to_owned(),
        agent_type(member).to_owned(),
        build.to_owned(),
        protocol,
        tag(member, "dc").to_owned(),
        tag(member, PARTITION_TAG).to_owned(),
        tag(member, SEGMENT_TAG).to_owned(),
    ]
}

fn detailed_rows(members: &[Member]) -> Vec<Vec<String>> {
    let mut rows = vec![
        ["Node", "Address", "Status", "Tags"]
            .map(str::to_string)
            .to_vec(),
    ];
    rows.extend(members.iter().map(|member| {
        let tags: Vec<_> = member
            .tags
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        vec![
            member.name.clone(),
            address(member),
            status(member).to_string(),
            tags.join(","),
        ]
    }));
    rows
}
