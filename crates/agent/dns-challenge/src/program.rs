//! Adds and removes TXT values by running the operator's program. It gets the same arguments as
//! from lego's `exec` provider, so that a script that was written for lego or Traefik still works.
//!
//! Invariant: the program's output is discarded, because it may contain the provider's secret.

use tokio::process::Command;
use tribune_cloud::{TxtAction, TxtChange};
use tribune_routes::settings::ProgramSettings;

use crate::error::DnsError;

pub(crate) async fn run(settings: &ProgramSettings, change: TxtChange<'_>) -> Result<(), DnsError> {
    let verb = match change.action {
        TxtAction::Add => "present",
        TxtAction::Remove => "cleanup",
    };
    let name = format!("{}.", change.name);
    let added_arguments = [verb, &name, change.value];
    let mut command = Command::new(&settings.program);
    command.args(&settings.arguments).args(added_arguments);

    let no_input: &[u8] = &[];
    let time_max = ProgramSettings::TIME_MAX;
    let status = tribune_subprocess::run(command, no_input, time_max, |_output| {})
        .await
        .map_err(|cause| DnsError::ProgramNotStarted {
            program: settings.program.clone(),
            cause,
        })?;
    let outcome = match status {
        Some(status) if status.success() => return Ok(()),
        Some(status) => status.to_string(),
        None => format!("it was killed after {time_max:?}"),
    };
    // The configured arguments are left out, in case the operator has put a secret there.
    let omission = if settings.arguments.is_empty() {
        ""
    } else {
        " ..."
    };
    Err(DnsError::ProgramFailed {
        call: format!(
            "{}{omission} {}",
            settings.program,
            added_arguments.join(" ")
        ),
        outcome,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run_script(script: &str, action: TxtAction) -> Result<(), DnsError> {
        let settings = ProgramSettings {
            program: "sh".to_owned(),
            arguments: ["-c", script, "hook"].map(str::to_owned).to_vec(),
        };
        let change = TxtChange {
            action,
            name: "c.a.test",
            value: "-ours",
        };
        run(&settings, change).await
    }

    #[tokio::test]
    async fn the_program_gets_the_action_the_name_and_the_value() {
        let calls = tempfile::NamedTempFile::new().unwrap();
        let script = format!("echo \"$# $*\" >> {:?}", calls.path());
        run_script(&script, TxtAction::Add).await.unwrap();
        run_script(&script, TxtAction::Remove).await.unwrap();
        assert_eq!(
            std::fs::read_to_string(&calls).unwrap(),
            "3 present c.a.test. -ours\n3 cleanup c.a.test. -ours\n"
        );
    }

    #[tokio::test]
    async fn a_failure_shows_neither_the_output_nor_the_configured_arguments() {
        let outcome = run_script("echo hush; echo hush >&2; exit 3", TxtAction::Add).await;
        assert_eq!(
            outcome.unwrap_err().to_string(),
            "`sh ... present c.a.test. -ours` has failed (exit status: 3). Its output is not \
             logged, so run it to see why"
        );
    }
}
