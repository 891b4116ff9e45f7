//! Three servers and two client agents turn access control on, while programs use them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, RwLock};

use super::*;
use crate::support::write_history::StopOnDrop;

/// The programs of one machine. They pause while its agent restarts, and only then.
struct Machine {
    command: AgentCommand,
    agent: RwLock<Option<Agent>>,
    secret: Mutex<String>,
}

impl Machine {
    fn user(&self) -> User {
        User {
            http: self.command.http(),
            secret: self.secret.lock().expect("a token").clone(),
        }
    }

    /// Returns the number of requests.
    fn work(&self, ends: &AtomicBool) -> usize {
        let mut requests = 0;
        while !ends.load(Ordering::Relaxed) {
            let _running = self.agent.read();
            let user = self.user();
            let key = format!("/v1/kv/app/{}", user.http.port());
            user.write(&key, &json!(requests));
            assert_eq!(parsed(&user.get(&format!("{key}?raw"))), requests);
            user.write(
                "/v1/agent/service/register",
                &json!({ "Name": "web", "Port": requests % 1000 }),
            );
            assert_ne!(parsed(&user.get("/v1/health/service/web")), json!([]));
            requests += 4;
        }
        requests
    }

    fn restart(&self, policy: &str) {
        let mut agent = self.agent.write().expect("the agent");
        agent.take().into_iter().for_each(crate::stop);
        let config =
            format!("enabled = true enable_token_persistence = true default_policy = {policy:?}");
        *agent = Some(
            self.command
                .clone()
                .config(&format!("acl {{ {config} }}"))
                .start()
                .expect("it starts"),
        );
        self.user().await_text("/v1/kv/app/?keys", "app/", true);
    }
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn a_cluster_under_load_closes_without_a_failed_request() {
    let dir = crate::temp_dir();
    let program = program_path();
    let ends = AtomicBool::new(false);
    let servers = AgentCommand::cluster(&program, dir.path(), 3);
    let clients = ["a", "b"]
        .map(|name| AgentCommand::client(&program, name, &dir.path().join(name), &servers));
    let machine = |command: AgentCommand| Machine {
        agent: command.spawn().ok().into(),
        command,
        secret: Mutex::default(),
    };
    let machines: Vec<_> = servers.into_iter().chain(clients).map(machine).collect();
    for machine in &machines {
        machine
            .agent
            .write()
            .unwrap()
            .as_mut()
            .unwrap()
            .first_write()
            .unwrap();
    }
    let nobody = machines[3].user();
    nobody.await_text(
        "/v1/operator/autopilot/health",
        "\"FailureTolerance\":1",
        true,
    );
    std::thread::scope(|scope| {
        let programs: Vec<_> = machines[2..]
            .iter()
            .map(|machine| scope.spawn(|| machine.work(&ends)))
            .collect();
        let stop = StopOnDrop(&ends);
        machines[..4]
            .iter()
            .for_each(|machine| machine.restart("allow"));
        let root = nobody.with(text(
            &nobody.write("/v1/acl/bootstrap", &json!({}))["SecretID"],
        ));
        root.await_text("/v1/acl/usage", r#""SilentAgents":["b"]"#, true);
        machines[4].restart("allow");
        root.await_text("/v1/acl/usage", r#""SilentAgents":[]"#, true);

        // The programs get the policy that the report suggests.
        let app = root.grant(text(&parsed(&root.get("/v1/acl/usage"))["Rules"]));
        for (machine, name) in machines[3..].iter().zip(["a", "b"]) {
            let node = root
                .token(&json!({ "NodeIdentities": [{ "NodeName": name, "Datacenter": "dc1" }] }));
            machine
                .user()
                .write("/v1/agent/token/agent", &json!({ "Token": node.secret }));
        }
        for machine in &machines {
            let _paused = machine.agent.write();
            machine.secret.lock().unwrap().clone_from(&app.secret);
        }
        machines.iter().for_each(|machine| machine.restart("deny"));
        drop(stop);
        let requests: usize = programs
            .into_iter()
            .map(|program| program.join().unwrap())
            .sum();
        println!("{requests} requests, none failed");
        assert_eq!(
            [
                nobody.get("/v1/kv/app/a").status,
                app.get("/v1/kv/other").status
            ],
            [403; 2]
        );
    });
}
