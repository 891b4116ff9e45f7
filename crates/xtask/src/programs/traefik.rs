//! Traefik routes to the healthy instances of the services that its token may read.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tribune_testkit::http::{self, Answer};
use tribune_testkit::wait_until_equal;

use super::acl;
use super::sample::Sample;
use super::stage::{Absent, Stage, seconds};
use crate::workspace;

/// Takes the program from conda-forge, since it takes long to build.
pub fn prepare(folder: &Path) -> Result<()> {
    workspace::once(&folder.join("installed"), VERSION, || {
        let mut install = Command::new("micromamba");
        install.args(["create", "--yes", "--quiet", "--channel=conda-forge", "--prefix"]);
        install.arg(folder.join("package")).arg(format!("traefik={VERSION}"));
        workspace::output(&mut install).context(Absent).map(drop)
    })
}

pub fn attempt(stage: &Stage) -> Result<String> {
    let agent = acl::start(stage.agent_command())?;
    let token = acl::create_token(&agent, "traefik")?;
    let a = Sample::start("a", ([127, 0, 0, 1], 9001))?;
    let b = Sample::start("b", ([127, 0, 0, 1], 9002))?;
    let hidden = Sample::start("hidden", ([127, 0, 0, 1], 9003))?;
    hidden.register(&agent, "hidden", &[])?;
    a.register(&agent, "web", &[])?;
    let mut command = Command::new(stage.folder.join("package/bin/traefik"));
    command.args(ARGUMENTS).arg(format!("--providers.consulCatalog.endpoint.token={token}"));
    let mut traefik = stage.start("traefik", &mut command)?;
    let mut served = |what: &str, wanted: &[&str]| {
        let wanted: BTreeSet<String> = wanted.iter().map(|id| (*id).to_owned()).collect();
        wait_until_equal(what, &wanted, || {
            traefik.check_running()?;
            (0..REQUESTS).map(|_| request("/web")?.good()).collect()
        })
    };

    served("an instance is found", &["a"])?;
    b.register(&agent, "web", &[])?;
    let came = served("an instance comes", &["a", "b"])?;
    a.set_healthy(false);
    let failed = served("an instance fails", &["b"])?;
    a.set_healthy(true);
    served("an instance recovers", &["a", "b"])?;
    b.deregister(&agent)?;
    let went = served("an instance goes", &["a"])?;
    ensure!(request("/hidden")?.status == 404, "Traefik knows a service that it may not read");
    Ok(format!(
        "Traefik {VERSION}: an instance came after {}, failed after {}, went after {}",
        seconds(came),
        seconds(failed),
        seconds(went)
    ))
}

fn request(path: &str) -> Result<Answer> {
    http::request(([127, 0, 0, 1], 8080).into(), "GET", path, &[], None)
}

const VERSION: &str = "3.7.1";
const ARGUMENTS: &[&str] = &[
    "--global.checkNewVersion=false",
    "--entryPoints.web.address=127.0.0.1:8080",
    "--providers.providersThrottleDuration=100ms",
    "--providers.consulCatalog.endpoint.address=127.0.0.1:8500",
    "--providers.consulCatalog.refreshInterval=1s",
    "--providers.consulCatalog.defaultRule=Path(`/{{ .Name }}`)",
];
/// Enough for round robin to reach every instance.
const REQUESTS: usize = 6;
