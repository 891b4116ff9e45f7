//! What access control costs: one decision, and reads with a token of 100 rules.

use std::hint::black_box;
use std::time::Instant;

use anyhow::Result;
use tribune_bench::report::Report;
use tribune_state::acl::{Authorizer, NamedRules, Resource, Rule};
use tribune_testkit::{Agent, AgentCommand, wait_until};

use super::catalog::instance;
use crate::Options;
use crate::load::{self, Request, Until};

pub const ACL: &str = r#"
acl { enabled = true default_policy = "deny" tokens { initial_management = "root" agent = "root" } }
"#;
pub const SECRET: &str = "11111111-2222-3333-4444-555555555555";
const DECISIONS: u32 = 1_000_000;

fn rules() -> Vec<Rule> {
    let keys = (0..98).map(|team| {
        Resource::Key
            .write(&format!("teams/{team}/"))
            .and_below()
            .rule()
    });
    keys.chain([Resource::Node, Resource::Service].map(|kind| kind.read("").and_below().rule()))
        .collect()
}

pub fn key(number: usize) -> String {
    format!("teams/{}/settings/{}", number % 1000 % 98, number % 1000)
}

pub async fn cost(options: &Options, report: &mut Report) -> Result<()> {
    let authorizer = Authorizer::new(
        &[NamedRules {
            name: "p".into(),
            rules: rules().into(),
        }],
        false,
    );
    let keys: Vec<_> = (0..1000).map(key).collect();
    let began = Instant::now();
    for key in keys.iter().cycle().take(DECISIONS as usize) {
        black_box(authorizer.allows(Resource::Key.read(key)));
    }
    report.note(
        "a decision with 100 rules",
        "µs",
        began.elapsed().as_secs_f64() * 1e6 / f64::from(DECISIONS),
    );

    let folder = tempfile::tempdir()?;
    let command = |name| AgentCommand::server(&options.program, &folder.path().join(name));
    let open = command("open").start()?;
    let closed = command("closed").config(ACL).start()?;
    create_token(&closed)?;
    fill(&open).await?;
    fill(&closed).await?;
    let health = |number| format!("health/service/s{}", number % 10);
    let paths: [fn(usize) -> String; 2] = [|number| format!("kv/{}", key(number)), health];
    for (what, path) in ["KV get", "health of 100 instances"].into_iter().zip(paths) {
        let request = move |number| Request {
            method: "GET",
            path: format!("/v1/{}?token={SECRET}", path(number)),
            body: Vec::new(),
        };
        let rate = async |agent: &Agent| {
            load::run(agent.http, 64, Until::Sent(options.size(20_000)), request)
                .await
                .map(|load| load.rate)
        };
        let first = rate(&open).await?;
        let with = rate(&closed).await? + rate(&closed).await?;
        report.note(format!("{what}, with access control"), "/s", with / 2.0);
        report.note(
            format!("{what}, of the rate without"),
            "x",
            with / (first + rate(&open).await?),
        );
    }
    Ok(())
}

/// Creates the token with [`SECRET`] and 100 rules.
pub fn create_token(agent: &Agent) -> Result<()> {
    let text: String = rules().iter().map(|rule| format!("{rule} ")).collect();
    let policy = format!(r#"{{"Name":"p","Rules":{text:?}}}"#);
    wait_until("access control is ready", || {
        agent.put("/v1/acl/policy?token=root", &policy).map(drop)
    })?;
    agent.put(
        "/v1/acl/token?token=root",
        &format!(r#"{{"SecretID":"{SECRET}","Policies":[{{"Name":"p"}}]}}"#),
    )?;
    Ok(())
}

async fn fill(agent: &Agent) -> Result<()> {
    let request = |number: usize| {
        let (path, body) = match number {
            0..1000 => (
                "catalog/register".to_owned(),
                instance(number / 100, number % 100, "passing"),
            ),
            _ => (format!("kv/{}", key(number)), vec![b'a'; 256]),
        };
        Request {
            method: "PUT",
            path: format!("/v1/{path}?token=root"),
            body,
        }
    };
    load::run(agent.http, 64, Until::Sent(2000), request)
        .await
        .map(drop)
}
