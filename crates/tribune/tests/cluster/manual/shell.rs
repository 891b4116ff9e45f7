//! One shell for a whole page, so that variables survive from block to block.
//! Invariant: dropping the value ends the shell and all processes that it started.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use tribune_os::posix::{Pid, Signal, kill_process_group};

/// The time limit for one block: far more than any needs on an idle machine.
const BLOCK_TIME_MAX: Duration = Duration::from_secs(30);

pub struct Shell {
    process: Child,
    input: ChildStdin,
    ended: Receiver<String>,
    /// The folder of the blocks and their output.
    folder: PathBuf,
    count: usize,
}

/// The result of a block.
#[derive(Debug)]
pub struct Ended {
    /// The output of both streams, in order.
    pub text: String,
    /// The first line of the page at which a command failed, and its exit code.
    pub failed: Option<(usize, String)>,
}

impl Shell {
    /// Starts the shell in a folder, with additional environment variables.
    pub fn start(folder: &Path, variables: &[(&str, String)]) -> Shell {
        let own = folder.join(".blocks");
        std::fs::create_dir_all(&own).expect("a folder");
        let mut command = Command::new("bash");
        command
            .args(["--noprofile", "--norc", "-s"])
            .current_dir(folder)
            .process_group(0);
        command.envs(variables.iter().map(|(name, value)| (name, value)));
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut process = command.spawn().expect("bash starts");
        let input = process.stdin.take().expect("its input");
        let lines = BufReader::new(process.stdout.take().expect("its output")).lines();
        let (sender, ended) = channel();
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Shell {
            process,
            input,
            ended,
            folder: own,
            count: 0,
        }
    }

    /// Runs the text of a block at this line of the page, after a pause. A strict block stops at
    /// the first command that fails.
    ///
    /// # Errors
    /// The block did not end in time, or ended the shell.
    pub fn run(
        &mut self,
        text: &str,
        line: usize,
        is_strict: bool,
        pause: Duration,
    ) -> Result<Ended, String> {
        self.count += 1;
        let count = self.count;
        let name = |ending: &str| self.folder.join(format!("{count}.{ending}"));
        let script = name("sh");
        let said = name("out");
        // Empty lines before it, so that the shell's line numbers match the page's.
        let padded = format!("{}{text}", "\n".repeat(line - 1));
        std::fs::write(&script, padded).expect("the block is written");
        let trap = match is_strict {
            // The failure of `source` itself triggers it again: ignore that. In bash 3.2, `source`
            // then returns 0, so only the trap knows the code.
            true => "trap ': ${page_code:=$?} ${page_line:=$LINENO}; return 1' ERR",
            false => "trap - ERR",
        };
        let pause = pause.as_secs_f64();
        let orders = format!(
            "page_line= page_code=\nsleep {pause}\n{trap}\nsource {} > {} 2>&1 < /dev/null\n\
             trap - ERR\necho \"$page_line $page_code\"\n",
            script.display(),
            said.display(),
        );
        let sent = self.input.write_all(orders.as_bytes());
        sent.map_err(|error| format!("the shell has ended: {error}"))?;
        let ended = self.ended.recv_timeout(BLOCK_TIME_MAX);
        let text = std::fs::read(&said).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).into_owned();
        match ended {
            Ok(line) => {
                let (line, code) = line.split_once(' ').unwrap_or_default();
                let failed = line.parse().ok().map(|line| (line, code.to_owned()));
                Ok(Ended { text, failed })
            }
            Err(RecvTimeoutError::Timeout) => Err(format!(
                "did not end within {BLOCK_TIME_MAX:?} and said:\n{text}"
            )),
            Err(RecvTimeoutError::Disconnected) => {
                Err(format!("ended the shell and said:\n{text}"))
            }
        }
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // Stop background processes, if there are any.
        let _ = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        let _ = self.process.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::ZERO;

    #[test]
    fn a_shell_keeps_its_variables_and_reports_the_failed_line() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut shell = Shell::start(folder.path(), &[("GIVEN", "g".to_owned())]);
        assert_eq!(shell.run("x=1\n", 7, true, NOW).unwrap().text, "");
        let said = shell
            .run("echo $x $GIVEN\necho bad >&2\n", 9, true, NOW)
            .unwrap();
        assert_eq!((said.text.as_str(), said.failed), ("1 g\nbad\n", None));
        let said = shell
            .run("if false; then x=2; fi\nfalse\necho no\n", 20, true, NOW)
            .unwrap();
        assert_eq!(
            (said.text.as_str(), said.failed),
            ("", Some((21, "1".to_owned())))
        );
        let said = shell
            .run("sh -c 'exit 7'\necho no\n", 25, true, NOW)
            .unwrap();
        assert_eq!(
            (said.text.as_str(), said.failed),
            ("", Some((25, "7".to_owned())))
        );
        let said = shell.run("false\necho yes\n", 30, false, NOW).unwrap();
        assert_eq!((said.text.as_str(), said.failed), ("yes\n", None));
        let refused = shell.run("echo last\nexit 3\n", 40, true, NOW).unwrap_err();
        assert_eq!(refused, "ended the shell and said:\nlast\n");
    }
}
