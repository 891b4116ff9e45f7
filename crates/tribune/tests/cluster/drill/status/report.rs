//! Runs `tribune status`, and reads its output as a monitoring system would. The types are not the
//! program's own, because the drill must also read the kinds and codes of other releases.

use std::collections::BTreeSet;

use serde_json::Value;
use tribune_testkit::command;

use super::cluster::{HTTP_PORT, Host};
use crate::program_path;

/// The problems of these kinds affect every service and every node.
const CLUSTER_WIDE_KINDS: [&str; 4] =
    ["no-servers", "no-leader", "ca-not-valid-yet", "ca-expiring"];

#[derive(Clone, Debug, Default)]
pub struct Report {
    /// True if the command exited with 0.
    pub is_well: bool,
    pub problems: Vec<Problem>,
    /// True if something could not be checked, or the agent did not answer.
    pub is_incomplete: bool,
    pub output: String,
}

impl Report {
    pub fn fetch(agent: Host, token: &str) -> Report {
        let output = command(program_path())
            .args(["status", "-format=json"])
            .env("CONSUL_HTTP_ADDR", agent.port(HTTP_PORT).to_string())
            .env("CONSUL_HTTP_TOKEN", token)
            .output()
            .expect("the program starts");
        let Ok(json) = serde_json::from_slice::<Value>(&output.stdout) else {
            return Report {
                is_incomplete: true,
                output: String::from_utf8_lossy(&output.stderr).into_owned(),
                ..Report::default()
            };
        };
        Report {
            is_well: output.status.success(),
            problems: items(&json["Problems"]).map(Problem::parse).collect(),
            is_incomplete: items(&json["Unchecked"]).next().is_some(),
            output: json.to_string(),
        }
    }

    /// Such as `node-lost[node-21]`, for each problem.
    pub fn summary(&self) -> String {
        if self.is_well {
            return "well".to_owned();
        }
        let mut parts: Vec<_> = self.problems.iter().map(Problem::summary).collect();
        if self.is_incomplete {
            parts.push("incomplete".to_owned());
        }
        parts.join(" ")
    }
}

#[derive(Clone, Debug, Default)]
pub struct Problem {
    pub kind: String,
    /// The `Code` of its `Reason`. For failing calls, it also says how: `calls-fail:timeout`.
    pub code: Option<String>,
    /// All nodes and services that the problem's fields name. Sentences do not count.
    pub nodes: BTreeSet<String>,
    pub services: BTreeSet<String>,
}

impl Problem {
    pub fn parse(json: &Value) -> Problem {
        Problem {
            kind: json["Kind"].as_str().unwrap_or_default().to_owned(),
            code: code(&json["Reason"]),
            nodes: names(json, &["Node"], &["Nodes"]),
            services: names(
                json,
                &["Service", "Caller"],
                &["Unavailable", "Affected", "Callers"],
            ),
        }
    }

    /// True if the problem is about this host, this service or the whole cluster.
    pub fn concerns(&self, host: Host, service: Option<&str>) -> bool {
        CLUSTER_WIDE_KINDS.contains(&self.kind.as_str())
            || self.nodes.contains(&host.node())
            || service.is_some_and(|service| self.services.contains(service))
    }

    pub fn summary(&self) -> String {
        let names = self.services.iter().chain(&self.nodes);
        let names = names.map(String::as_str).collect::<Vec<_>>().join(",");
        match &self.code {
            Some(code) => format!("{}/{code}[{names}]", self.kind),
            None => format!("{}[{names}]", self.kind),
        }
    }
}

fn code(reason: &Value) -> Option<String> {
    let code = reason["Code"].as_str()?;
    Some(match reason["Failure"].as_str() {
        Some(failure) => format!("{code}:{failure}"),
        None => code.to_owned(),
    })
}

/// The names in the fields that hold a single name, and in those that hold a list.
fn names(problem: &Value, single: &[&str], lists: &[&str]) -> BTreeSet<String> {
    let single = single.iter().map(|field| &problem[field]);
    let listed = lists
        .iter()
        .flat_map(|field| items(&problem[field]["Names"]));
    let all = single.chain(listed).filter_map(Value::as_str);
    all.map(str::to_owned).collect()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
