//! Ansible's ACL modules create, change and delete their objects. A second run changes nothing.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use rcgen::KeyPair;
use serde_json::json;
use tribune_testkit::command;

use super::stage::Stage;
use super::{acl, page, python};

pub fn prepare(folder: &Path) -> Result<()> {
    python::environment(folder, &[&format!("ansible=={VERSION}")])
}

pub fn attempt(stage: &Stage) -> Result<String> {
    // The playbook creates the first token.
    let config = r#"acl { enabled = true, default_policy = "deny" }"#;
    let _agent = stage.agent_command().config(config).start()?;
    stage.write("ansible.yml", include_str!("../../programs/ansible.yml"))?;
    stage.write("ansible-objects.yml", include_str!("../../programs/ansible-objects.yml"))?;
    let variables = json!({
        "management": acl::MANAGEMENT,
        "rules": page::policy("ansible")?,
        "public_key": KeyPair::generate()?.public_key_pem(),
    });
    let mut playbook = command(stage.folder.join("venv/bin/ansible-playbook"));
    playbook.args(["-v", "ansible.yml", "--extra-vars", &variables.to_string()]);
    playbook.env("ANSIBLE_HOME", stage.folder.join("home")).env("ANSIBLE_PIPELINING", "true");
    let done = playbook.current_dir(&stage.folder).output().context("start ansible-playbook")?;
    stage.write("ansible.log", &String::from_utf8_lossy(&[done.stdout, done.stderr].concat()))?;
    ensure!(done.status.success(), "the playbook ended with {}", done.status);
    Ok(format!(
        "Ansible {VERSION}: bootstrap; 5 modules create, change and delete; no second run changes \
         anything"
    ))
}

/// The newest version for Python 3.11. It contains community.general 11.4.2.
const VERSION: &str = "12.3.0";
