//! `members`: the members of the cluster, as this agent sees them.

use regex_lite::Regex;
use tribune_api::address::host_and_port;
use tribune_cli_base::output::table;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::api::agent::Member;
use tribune_client::api::messages;
use tribune_ordering::Order as _;

use super::event::refused;

pub const COMMAND: Command = Command {
    name: "members",
    synopsis: "Lists the members of the cluster",
    help: "
Lists the members of the cluster that the agent knows. Exits 2 if no
member matches.

    $ {program} members -status=alive
    $ {program} members -filter='Tags.dc == \"dc1\"'
",
    flags: &[
        Flag::bool("detailed", "Show every tag of each member."),
        Flag::text(
            "filter",
            "Only members for which this filter expression is true.",
        ),
        Flag::text(
            "segment",
            "Only members of this network segment (Consul Enterprise).",
        ),
        Flag::text(
            "status",
            "Only members whose status matches this regular expression.",
        ),
        Flag::bool("wan", "Ask for the servers of all datacenters instead."),
    ],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

/// No member matched. Source: transcripts/cli/acl.txt.
const EXIT_NONE: u8 = 2;
/// Every segment. Source: transcripts/cli/leave.txt.
const SEGMENT_ALL: &str = "_all";
const STATUS_NAMES: [&str; 5] = ["none", "alive", "leaving", "left", "failed"];
const STATUS_LEFT: i64 = 3;
/// The end of the build of Tribune's agents.
const OWN_BUILD: &str = ":tribune";
/// The tags of the partition and the segment, which this command shows in words.
const PARTITION: &str = "ap";
const SEGMENT: &str = "segment";

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let pattern = flags.text_or("status", "");
    let refuse = |why: String| Failure::text(format!("Failed to compile status regexp: {why}"));
    if let Some(why) = refused(pattern) {
        return Err(refuse(why));
    }
    let pattern = Regex::new(pattern).map_err(|error| refuse(error.to_string()))?;
    let client = console.client(flags)?;
    let read = client.agent().members();
    let read = if flags.bool("wan") {
        read.option("wan", 1)
    } else {
        read
    };
    let read = match flags.text("segment") {
        // The servers refuse a segment of the WAN pool.
        None if flags.bool("wan") => read,
        segment => read.option("segment", segment.unwrap_or(SEGMENT_ALL)),
    };
    let read = match flags.text_or("filter", "") {
        "" => read,
        expression => read.filter(expression),
    };
    let mut members = console.wait(read, "Error retrieving members")?;
    members.retain(|member| pattern.is_match(status(member)));
    if members.is_empty() {
        return Err(Failure::code(EXIT_NONE));
    }
    members.iter_mut().for_each(name_segment);
    // Servers first, then by name.
    members.order_by(|a, b| (kind(b), &a.name).cmp(&(kind(a), &b.name)));
    let rows = if flags.bool("detailed") {
        detailed(&members)
    } else {
        plain(&members, !console.is_consul())
    };
    console.print(&table(&rows));
    // Scripts get what Consul prints.
    if console.is_terminal()
        && let Ok(itself) = console.wait(client.agent().itself(), "")
        && let Some(cause) = itself
            .stats
            .get("consul")
            .and_then(|stats| stats.get("no_leader"))
    {
        console.error(&messages::no_leader(cause));
    }
    Ok(())
}

/// Names the partition and the segment of a member without one.
fn name_segment(member: &mut Member) {
    let segment = match (kind(member), tag(member, SEGMENT)) {
        ("server", _) => "<all>".to_string(),
        (_, "") => "<default>".to_string(),
        (_, segment) => segment.to_string(),
    };
    member.tags.insert(SEGMENT.to_string(), segment);
    member
        .tags
        .entry(PARTITION.to_string())
        .or_insert_with(|| "default".to_string());
}

fn status(member: &Member) -> &'static str {
    let number = usize::try_from(member.status).unwrap_or_default();
    STATUS_NAMES.get(number).copied().unwrap_or(STATUS_NAMES[0])
}

fn tag<'a>(member: &'a Member, name: &str) -> &'a str {
    member.tags.get(name).map_or("", String::as_str)
}

/// The gossip pool calls a server `consul`.
fn kind(member: &Member) -> &'static str {
    match tag(member, "role") {
        "consul" => "server",
        "node" => "client",
        _ => "",
    }
}

/// The release of Consul whose API a member has. Tribune's agents add their commit, if they know
/// it, and their own release.
pub(super) fn build(member: &Member) -> &str {
    let build = tag(member, "build");
    let without_commit = || build.split(':').next().unwrap_or_default();
    build.strip_suffix(OWN_BUILD).unwrap_or_else(without_commit)
}

fn address(member: &Member) -> String {
    host_and_port(&member.addr, member.port)
}

/// `shows_commit`: the builds of one release differ in their commits.
fn plain(members: &[Member], shows_commit: bool) -> Vec<Vec<String>> {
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
    rows.extend(members.iter().map(|member| {
        let known = |name: &str, default: &str| match tag(member, name) {
            "" => default.to_string(),
            value => value.to_string(),
        };
        // The release is followed by a colon and the commit.
        let build = build(member);
        let build = if shows_commit {
            build
        } else {
            build.split(':').next().unwrap_or_default()
        };
        vec![
            member.name.clone(),
            address(member),
            status(member).to_string(),
            kind(member).to_string(),
            if build.is_empty() {
                "unknown".to_string()
            } else {
                build.to_string()
            },
            // A member that left has no tag for its protocol.
            if member.status == STATUS_LEFT {
                member.protocol_cur.to_string()
            } else {
                known("vsn", &member.protocol_cur.to_string())
            },
            known("dc", ""),
            known(PARTITION, ""),
            known(SEGMENT, ""),
        ]
    }));
    rows
}

fn detailed(members: &[Member]) -> Vec<Vec<String>> {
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
