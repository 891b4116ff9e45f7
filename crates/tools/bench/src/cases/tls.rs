//! What a secure cluster costs: requests through a client agent to three servers, and a thousand
//! client agents that connect at once.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tokio::task::JoinSet;
use tribune_bench::report::Report;
use tribune_client_agent::ClientAgent;
use tribune_cluster::{Cluster as _, Read};
use tribune_pki::{PortTls, PortTlsSettings};
use tribune_state::{Caller, Query};
use tribune_testkit::{Agent, AgentCommand, command, wait_until};

use super::acl::{ACL, SECRET, create_token, key};
use crate::Options;
use crate::fleet::Fleet;
use crate::load::{self, Request, Until};

const AGENTS: usize = 1000;

/// Writes a CA and two certificates. Returns the settings of a server and of a client agent.
fn certificates(program: &Path, folder: &Path) -> Result<[String; 2]> {
    for words in ["ca create", "cert create -server", "cert create -client"] {
        command(program)
            .arg("tls")
            .args(words.split(' '))
            .current_dir(folder)
            .output()?;
    }
    Ok(["server", "client"].map(|role| {
        let ca = folder.join("consul-agent-ca.pem");
        let own = folder.join(format!("dc1-{role}-consul-0"));
        format!(
            "tls {{ internal_rpc {{ ca_file = {ca:?} cert_file = \"{0}.pem\" \
             key_file = \"{0}-key.pem\" verify_incoming = true verify_server_hostname = true }} }}",
            own.display()
        )
    }))
}

/// Three servers, and last a client agent. That restarts until it picks the leader, because
/// requests through a follower are slower.
fn start(
    program: &Path,
    folder: &Path,
    [of_server, of_client]: &[String; 2],
) -> Result<Vec<Agent>> {
    let servers = AgentCommand::cluster(program, folder, 3);
    let client = AgentCommand::client(program, "client", &folder.join("client"), &servers);
    let client = client.config(of_client);
    let all = servers.into_iter().map(|it| it.config(of_server));
    let mut agents = all
        .map(|it| it.arg("-log-level=warn").spawn())
        .collect::<Result<Vec<_>>>()?;
    wait_until("a client agent uses the leader", || {
        agents.truncate(3);
        agents.push(client.clone().arg("-log-level=warn").spawn()?);
        wait_until("the first write", || {
            agents[3].put("/v1/kv/first?token=root", "1").map(drop)
        })?;
        let leader = agents[0].get("/v1/status/leader")?;
        ensure!(
            agents[3]
                .get("/v1/status/connection")?
                .contains(&format!("\"Server\":{leader}"))
        );
        Ok(())
    })?;
    Ok(agents)
}

/// TLS between agents, access control and history, against a cluster without any of them.
pub async fn cost(options: &Options, report: &mut Report) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let program = &options.program;
    let secure = start(
        program,
        &folder.path().join("tls"),
        &certificates(program, folder.path())?.map(|tls| tls + ACL),
    )?;
    create_token(&secure[0])?;
    let plain = start(program, &folder.path().join("plain"), &Default::default())?;
    plain[0].put("/v1/kv-limits/?all&history=0", "")?;
    for (what, method, end) in [
        ("puts", "PUT", ""),
        ("reads", "GET", ""),
        ("stale reads", "GET", "&stale"),
    ] {
        let request = move |number: usize| {
            let path = format!("/v1/kv/{}?token={SECRET}{end}", key(number));
            Request {
                method,
                path,
                body: if method == "PUT" {
                    format!("{number:256}").into()
                } else {
                    Vec::new()
                },
            }
        };
        let rate = async |agents: &[Agent]| {
            let until = Until::Sent(options.size(20_000));
            load::run(agents[3].http, 64, until, request)
                .await
                .map(|load| load.rate)
        };
        let first = rate(&plain).await?;
        let with = rate(&secure).await? + rate(&secure).await?;
        report.note(
            format!("{what} with access control, TLS and history"),
            "/s",
            with / 2.0,
        );
        report.note(
            format!("{what} with access control, TLS and history, of the rate without"),
            "x",
            with / (first + rate(&plain).await?),
        );
    }
    Ok(())
}

/// The agents are the shipped code, in this process and without gossip. Their server restarts.
pub async fn reconnect(options: &Options, report: &mut Report) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [of_server, _] = certificates(&options.program, folder.path())?;
    let server = AgentCommand::server(&options.program, &folder.path().join("data"));
    let server = server.arg("-log-level=warn").config(&of_server);
    let fleet = Fleet::start(
        options.size(AGENTS),
        &[server.rpc()],
        client_tls(folder.path())?,
    );
    let agents = &fleet.agents;
    let mut took = Duration::ZERO;
    for _start in ["first", "again"] {
        let began = Instant::now();
        let _running = server.spawn()?;
        let read = |agent: &ClientAgent| {
            let agent = agent.clone();
            async move {
                agent
                    .ask(Query::System, Read::of(&Caller::Anonymous))
                    .await
                    .map(drop)
            }
        };
        if let Some(Err(error)) = JoinSet::from_iter(agents.iter().map(read))
            .join_all()
            .await
            .into_iter()
            .find(Result::is_err)
        {
            bail!("an agent got no answer: {error}");
        }
        took = began.elapsed();
    }
    report.note(
        "from the start of a server until 1,000 agents have an answer",
        "s",
        took.as_secs_f64(),
    );
    Ok(())
}

fn client_tls(folder: &Path) -> Result<Arc<PortTls>> {
    let mut settings = PortTlsSettings::default();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(
        folder.join("consul-agent-ca.pem"),
    )?)?;
    let chain = vec![CertificateDer::from_pem_file(
        folder.join("dc1-client-consul-0.pem"),
    )?];
    let key = PrivateKeyDer::from_pem_file(folder.join("dc1-client-consul-0-key.pem"))?;
    settings.own.0.send_replace(Some(
        CertifiedKey::from_der(chain, key, &settings.provider)?.into(),
    ));
    settings.roots = roots.into();
    settings.verifies_outgoing = true;
    settings.verifies_server_name = true;
    Ok(PortTls::new(settings)?.into())
}
