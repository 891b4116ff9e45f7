//! Renders a template in a child process. The template engine limits the number of steps, but not
//! memory or the nesting of values, and a template must not be able to crash an agent.
//!
//! The child is this program, started with [`RENDER_ARGUMENT`]. It reads a [`Job`] as JSON. It
//! writes one line of JSON with the error, the services used and the output size, then the output.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use tokio::process::Command;
use tribune_client::io_text;
use tribune_os::process::{limits, program};

use crate::template::{self, Job, Rendered};

/// The command-line argument that starts this program as the child that renders a template.
pub const RENDER_ARGUMENT: &str = "--render-template";
const RENDER_BYTES_MAX: u64 = 1024 << 20;
const RENDER_TIME_MAX: Duration = Duration::from_secs(60);

/// A template is rendered in a child process, which prints this value as a line of JSON before the
/// rendered text. It holds the error if rendering failed, the names of the services that the
/// template asked for, and the size of the text in bytes.
type Head = ((Option<String>, BTreeSet<String>), usize);

pub(crate) async fn render(job: &Job) -> Result<Rendered, String> {
    let name = job.path.display();
    let mut output: Vec<u8> = Vec::new();
    let input = serde_json::to_vec(job).map_err(|error| error.to_string())?;
    let failed = |error| format!("cannot render {name}: {}", io_text(&error));
    let mut command = Command::new(program::running_version().map_err(failed)?);
    command.arg(RENDER_ARGUMENT);
    let on_output = |part: &[u8]| output.extend(part);
    let status = tribune_subprocess::run(command, &input, RENDER_TIME_MAX, on_output)
        .await
        .map_err(failed)?
        .ok_or_else(|| format!("{name} takes more than {RENDER_TIME_MAX:?}"))?;

    let mut output = Bytes::from(output);
    match take_head(&mut output) {
        Some(((error, used_services), size)) if status.success() && size == output.len() => {
            let result = match error {
                Some(error) => Err(error),
                None => Ok(output),
            };
            Ok((result, used_services))
        }
        // The child has crashed, or its output is incomplete.
        _ => Err(format!(
            "{name} needs too much memory, or is nested too deeply ({status})"
        )),
    }
}

/// Removes the first line from what the child has written, and decodes that line.
fn take_head(output: &mut Bytes) -> Option<Head> {
    let line_end = output.iter().position(|byte| *byte == b'\n')?;
    let line = output.split_to(line_end + 1);
    serde_json::from_slice(&line).ok()
}

/// The entry point of the child process that renders a template.
pub fn render_main() -> ExitCode {
    match render_stdin_to_stdout() {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn render_stdin_to_stdout() -> io::Result<()> {
    limits::confine_memory(RENDER_BYTES_MAX)?;
    let (result, used_services) = template::render(serde_json::from_reader(io::stdin().lock())?);
    let error = result.as_ref().err();
    let output = result.as_deref().unwrap_or_default();
    let head = serde_json::to_string(&((error, used_services), output.len()))?;
    let mut out = io::stdout().lock();
    out.write_all(&[head.as_bytes(), b"\n", output].concat())?;
    out.flush()
}
