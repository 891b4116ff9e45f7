//! consul-template renders its templates, and renders them again after every change.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use tribune_testkit::wait_until_equal;

use super::golang::{self, GoProgram};
use super::sample::Sample;
use super::stage::{Stage, seconds};
use super::{acl, page};

const CONSUL_TEMPLATE: GoProgram = GoProgram {
    package: "github.com/hashicorp/consul-template",
    version: "v0.41.1",
    main: None,
    tags: "",
};

pub fn prepare(folder: &Path) -> Result<()> {
    CONSUL_TEMPLATE.prepare(folder)
}

pub fn attempt(stage: &Stage) -> Result<String> {
    let (_server, agent) = stage.client_agent()?;
    let a = Sample::start("a", ([127, 0, 0, 1], 9001))?;
    let b = Sample::start("b", ([127, 0, 0, 1], 9002))?;
    a.register(&agent, "web", &["blue"])?;
    acl::put(&agent, "/v1/kv/web/title", "first")?;
    acl::put(&agent, "/v1/kv/web/flags/x", "1")?;
    acl::put(&agent, "/v1/kv/web/flags/deep/y", "2")?;
    let template = stage.write("web.tpl", &page::block("web.tpl")?)?;
    let out = stage.folder.join("web.conf");
    if out.exists() {
        fs::remove_file(&out)?;
    }
    let mut command = Command::new(golang::program(&stage.folder));
    command.arg("-consul-addr=127.0.0.1:8500").arg("-log-level=info");
    command.arg(format!("-template={}:{}", template.display(), out.display()));
    command.env("CONSUL_TOKEN", acl::create_token(&agent, "consul-template")?);
    let mut running = stage.start("consul-template", &mut command)?;
    let mut rendered = |what: &str, wanted: &str| {
        wait_until_equal(what, &wanted.to_owned(), || {
            running.check_running()?;
            Ok(fs::read_to_string(&out)?.split_whitespace().collect::<Vec<_>>().join(" "))
        })
    };

    rendered(
        "the template is rendered",
        "services web title first server 127.0.0.1:9001 blue \
         ls x=1 tree deep/y=2 tree x=1",
    )?;
    b.register(&agent, "web", &[])?;
    let came = rendered(
        "an instance comes",
        "services web title first server 127.0.0.1:9001 blue server 127.0.0.1:9002 \
         ls x=1 tree deep/y=2 tree x=1",
    )?;
    a.set_healthy(false);
    let failed = rendered(
        "an instance fails",
        "services web title first server 127.0.0.1:9002 ls x=1 tree deep/y=2 tree x=1",
    )?;
    acl::put(&agent, "/v1/kv/web/title", "second")?;
    let key = rendered(
        "a key changes",
        "services web title second server 127.0.0.1:9002 ls x=1 tree deep/y=2 tree x=1",
    )?;
    acl::put(&agent, "/v1/kv/web/flags/z", "3")?;
    acl::delete(&agent, "/v1/kv/web/flags/deep/y")?;
    rendered(
        "keys come and go",
        "services web title second server 127.0.0.1:9002 ls x=1 ls z=3 tree x=1 tree z=3",
    )?;
    a.deregister(&agent)?;
    b.deregister(&agent)?;
    rendered("the service goes", "services title second ls x=1 ls z=3 tree x=1 tree z=3")?;
    Ok(format!(
        "consul-template {}: rendered again {} after an instance came, {} after it failed, {} \
         after a key changed; services, service, key, ls and tree",
        CONSUL_TEMPLATE.version,
        seconds(came),
        seconds(failed),
        seconds(key)
    ))
}
