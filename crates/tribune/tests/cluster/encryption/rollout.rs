//! Three servers and two client agents go from plain text to TLS and encrypted gossip, and change
//! their CA and their key, while programs use them.

use std::path::PathBuf;
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::support::write_history::StopOnDrop;

/// The programs of one machine. They pause while its agent restarts, and only then.
struct Machine {
    command: AgentCommand,
    agent: RwLock<Option<Agent>>,
    file: PathBuf,
    /// The name of its certificate; none if servers sign it.
    certificate: Option<&'static str>,
}

impl Machine {
    fn ask(&self, method: &str, path: &str, body: &str) -> String {
        send(self.command.http(), "", method, path, body)
            .and_then(|it| it.good())
            .expect(path)
    }

    /// Returns the number of requests.
    fn work(&self, ends: &AtomicBool) -> usize {
        let key = format!("/v1/kv/app/{}", self.command.http().port());
        let mut requests = 0;
        while !ends.load(Ordering::Relaxed) {
            let _running = self.agent.read();
            self.ask("PUT", &key, &requests.to_string());
            assert_eq!(
                self.ask("GET", &format!("{key}?raw"), ""),
                requests.to_string()
            );
            let service = json!({ "Name": "web", "Port": requests % 1000 });
            self.ask("PUT", "/v1/agent/service/register", &service.to_string());
            self.ask("GET", "/v1/health/service/web?stale", "");
            requests += 4;
        }
        requests
    }

    fn configure(&self, trusted: &Path, signer: &Path, more: &str) {
        let own = match self.certificate {
            Some("server-consul-0") => {
                show(signer, "server-consul-0") + "auto_encrypt { allow_tls = true }"
            }
            Some(name) => show(signer, name),
            None => "auto_encrypt { tls = true }".to_owned(),
        };
        let text = format!("{}{own}\nencrypt = {OLD_KEY:?}\n{more}", trust(trusted));
        std::fs::write(&self.file, text).expect("a file");
    }

    fn restart(&self) {
        let mut agent = self.agent.write().expect("the agent");
        agent.take().into_iter().for_each(crate::stop);
        *agent = Some(self.command.start().expect("it starts"));
        eventually(self.command.http(), "", "PUT", "/v1/kv/restarted", "1");
    }

    fn term(&self) -> Value {
        eventually(self.command.http(), "", "GET", "/v1/agent/self", "")["Stats"]["raft"]["term"]
            .take()
    }
}

fn start(folder: &Path) -> Vec<Machine> {
    let program = program_path();
    let servers = AgentCommand::cluster(&program, folder, 3);
    let clients =
        ["a", "b"].map(|name| AgentCommand::client(&program, name, &folder.join(name), &servers));
    let certificates = [Some("server-consul-0"); 3]
        .into_iter()
        .chain([Some("client-consul-0"), None]);
    let machine = |(command, certificate): (AgentCommand, _)| {
        let file = folder.join(format!("{}.hcl", command.http().port()));
        std::fs::write(&file, "").expect("a file");
        // A loaded machine must cause no election.
        let command =
            command.config("performance { raft_multiplier = 3 rpc_hold_timeout = \"20s\" }");
        let command = command.arg(format!("-config-file={}", file.display()));
        Machine {
            agent: command.spawn().ok().into(),
            command,
            file,
            certificate,
        }
    };
    let machines: Vec<_> = servers
        .into_iter()
        .chain(clients)
        .zip(certificates)
        .map(machine)
        .collect();
    for machine in &machines {
        eventually(machine.command.http(), "", "PUT", "/v1/kv/first", "1");
    }
    machines
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn a_cluster_under_load_is_encrypted_and_changes_its_keys_without_a_failed_request() {
    let dir = temp_dir();
    let ends = AtomicBool::new(false);
    let [old, new, both] = ["old", "new", "both"].map(|name| dir.path().join(name));
    [&old, &new, &both]
        .into_iter()
        .for_each(|folder| make_ca(folder));
    let cas = [&old, &new].map(|folder| std::fs::read(folder.join("consul-agent-ca.pem")).unwrap());
    std::fs::write(both.join("consul-agent-ca.pem"), cas.concat()).unwrap();
    let machines = start(dir.path());
    let http = machines[4].command.http();
    await_text(
        http,
        "",
        "/v1/operator/autopilot/health",
        "\"FailureTolerance\":1",
    );
    let reload = |trusted: &Path, signer: &Path, more: &str| {
        for machine in &machines {
            machine.configure(trusted, signer, more);
            machine.ask("PUT", "/v1/agent/reload", "");
        }
    };
    std::thread::scope(|scope| {
        let programs: Vec<_> = machines[2..]
            .iter()
            .map(|it| scope.spawn(|| it.work(&ends)))
            .collect();
        let stop = StopOnDrop(&ends);
        for machine in &machines {
            machine.configure(
                &old,
                &old,
                "encrypt_verify_incoming = false encrypt_verify_outgoing = false",
            );
            machine.restart();
        }
        let term = machines[2].term();
        reload(
            &old,
            &old,
            "encrypt_verify_incoming = false verify_server_hostname = true",
        );
        reload(&old, &old, STRICT);
        for (trusted, signer) in [(&both, &old), (&both, &new), (&new, &new)] {
            reload(trusted, signer, STRICT);
        }
        let rotated = run(
            &old,
            &format!("operator certificates -rotate -http-addr={http}"),
        );
        assert!(!rotated.contains("\\n"), "{rotated}");
        for (action, key) in [("install", NEW_KEY), ("use", NEW_KEY), ("remove", OLD_KEY)] {
            run(&old, &format!("keyring -http-addr={http} -{action}={key}"));
        }
        let list = run(&old, &format!("keyring -http-addr={http} -list"));
        assert!(
            list.ends_with(&format!("dc1 (LAN):\n  {NEW_KEY} [5/5]\n")),
            "{list}"
        );
        assert_eq!(machines[2].term(), term, "no election after the restarts");
        // Its configuration still has the old key.
        machines[4].restart();
        drop(stop);
        let requests: usize = programs
            .into_iter()
            .map(|program| program.join().unwrap())
            .sum();
        println!("{requests} requests, none failed");
    });
}
