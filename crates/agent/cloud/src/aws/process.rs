//! Runs the `credential_process` of an AWS profile: a shell command that prints access keys as
//! JSON, such as the helper of IAM Roles Anywhere.
//!
//! Source: AWS SDKs and Tools Reference Guide, "Process credential provider".

use std::io;
use std::time::Duration;

use serde::Deserialize;
use tokio::process::Command;

use super::keys::{Keys, PartialKeys};
use crate::call::decode_json;
use crate::error::SettingsError;

/// The timeout for a `credential_process`, which usually needs a few seconds to ask a server.
const PROCESS_TIME_MAX: Duration = Duration::from_secs(60);
/// Limits how much output of the process is kept. A set of keys takes only about 2 kB.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
const SHELL: &str = "/bin/sh";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Output {
    access_key_id: Option<String>,
    secret_access_key: Option<String>,
    session_token: Option<String>,
}

/// Runs a profile's `credential_process` and returns the keys that it prints. No error quotes the
/// command or its output, because both may contain secrets.
pub(super) async fn keys(profile: &str, command: &str) -> Result<Keys, SettingsError> {
    let result = run(SHELL, command, PROCESS_TIME_MAX).await;
    result.map_err(|cause| SettingsError::CredentialProcess {
        profile: profile.to_owned(),
        cause,
    })
}

async fn run(shell: &str, command: &str, time_max: Duration) -> io::Result<Keys> {
    let mut program = Command::new(shell);
    // Standard error is discarded, because it would otherwise be mixed into the JSON with the keys.
    program
        .arg("-c")
        .arg(format!("exec 2>/dev/null\n{command}"));
    let mut bytes = Vec::new();
    let collect_output = |part: &[u8]| {
        if bytes.len() < OUTPUT_BYTES_MAX {
            bytes.extend_from_slice(part);
        }
    };
    let no_input: &[u8] = &[];
    match tribune_subprocess::run(program, no_input, time_max, collect_output).await {
        Ok(Some(status)) if status.success() => decode_keys(&bytes),
        Ok(Some(status)) => Err(io::Error::other(status.to_string())),
        Ok(None) => Err(io::Error::other(format!(
            "it did not finish within {time_max:?}"
        ))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(io::Error::other(format!(
            "it needs {shell}, which is missing, as in the container image: use keys or a role"
        ))),
        Err(error) => Err(error),
    }
}

fn decode_keys(bytes: &[u8]) -> io::Result<Keys> {
    // Treat output that cannot be decoded as if it had no AWS credentials, which leads to the error
    // below. The decoder's own error is dropped, because it could quote secrets from the output.
    let text = tribune_api::text::read(bytes).unwrap_or_default();
    let output: Output = decode_json(&text).unwrap_or_default();
    let keys = PartialKeys {
        id: output.access_key_id,
        secret: output.secret_access_key,
        session_token: output.session_token,
    };
    keys.complete()
        .ok_or_else(|| io::Error::other("its output is not JSON with keys"))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::unix::pipe;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn messages_are_not_mixed_with_the_keys() {
        let command = r#"echo note >&2; echo '{"AccessKeyId": "id", "SecretAccessKey": "s"}'"#;
        assert_eq!(keys("default", command).await.unwrap().id, "id");
    }

    #[tokio::test]
    async fn a_missing_shell_is_named() {
        let error = run("/absent/sh", "true", PROCESS_TIME_MAX)
            .await
            .err()
            .unwrap();
        assert!(
            error
                .to_string()
                .starts_with("it needs /absent/sh, which is missing"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn the_time_limit_ends_every_process_of_the_command() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pipe");
        assert!(
            Command::new("mkfifo")
                .arg(&path)
                .status()
                .await
                .unwrap()
                .success()
        );
        let mut pipe = pipe::OpenOptions::new().open_receiver(&path).unwrap();
        let command = format!("(echo; sleep 100) >'{}' | cat", path.display());
        let passing_the_limit = async {
            pipe.readable().await.unwrap();
            tokio::time::pause();
            tokio::time::advance(PROCESS_TIME_MAX).await;
            tokio::time::resume();
        };
        let (result, ()) = tokio::join!(run(SHELL, &command, PROCESS_TIME_MAX), passing_the_limit);
        assert_eq!(
            result.err().unwrap().to_string(),
            "it did not finish within 60s"
        );
        // Reading reaches the end of the pipe only when no process has it open any more.
        timeout(Duration::from_secs(30), pipe.read_to_end(&mut Vec::new()))
            .await
            .unwrap()
            .unwrap();
    }
}
