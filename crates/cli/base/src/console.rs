//! A command's access to the standard streams, the environment and the program's name. Tests can
//! replace all of them. A closed output stream is not an error, because `| head` closes it.
//!
//! Invariant: untrusted data cannot control the terminal, for example clear the screen. Control
//! characters are escaped, except by [`Console::write`], and by [`Console::data`] when the output
//! is a file or a pipe.

use std::borrow::Cow;
use std::ffi::OsString;
use std::fmt::Display;
use std::future::poll_fn;
use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::runtime::Builder;
use tribune_client::Client;
use tribune_client::api::visible;
use tribune_client::raw::variable_in_effect;

use super::command::Failure;
use super::flags::Parsed;
use super::{http, message};

/// Limits the input from standard input or a file, so that it cannot exhaust the memory. The limit
/// is larger than any value or export that a server accepts.
const INPUT_BYTES_MAX: u64 = 1 << 30;
/// Limits what is read as the user's answer to a yes/no question.
const ANSWER_BYTES_MAX: u64 = 1 << 10;

/// The characters that some programs treat as a line break, such as Python's `splitlines`.
const LINE_BREAKS: [char; 10] = [
    '\n', '\r', '\x0b', '\x0c', '\x1c', '\x1d', '\x1e', '\u{85}', '\u{2028}', '\u{2029}',
];

// Escape sequences that control a terminal.
const CLEAR_REST_OF_LINE: &str = "\x1b[K";
const CLEAR_BELOW: &str = "\x1b[J";
const CURSOR_UP: &str = "\x1b[A";
const WRAP_OFF: &str = "\x1b[?7l";
const WRAP_ON: &str = "\x1b[?7h";

/// A function that looks up an environment variable by its name.
type Variables = dyn Fn(&str) -> Option<OsString>;

/// The streams and the environment of the running command.
pub struct Console {
    program: String,
    /// The raw command-line arguments, before any conversion to UTF-8.
    pub arguments: Vec<OsString>,
    out: Box<dyn Write>,
    out_is_terminal: bool,
    /// The last error that caused output to be lost, such as a full disk.
    pub write_error: Option<io::Error>,
    /// True once the reader of standard output has closed the pipe.
    pub is_output_closed: bool,
    err: Box<dyn Write>,
    input: Box<dyn Read>,
    /// True if standard input is a terminal, so that the command can ask the user a question.
    pub input_is_terminal: bool,
    variables: Box<Variables>,
    /// The HTTP client that the command created last. A client remembers the agent's explanation of
    /// why an ACL check failed. After a command fails, the program prints that explanation, unless
    /// it was invoked as `consul`.
    pub last_client: Option<Client>,
    /// The flag with which the user can change the address of `last_client`.
    pub(crate) last_address_flag: &'static str,
}

impl Console {
    pub fn of_process(program: &str) -> Self {
        Console {
            program: program.to_string(),
            arguments: Vec::new(),
            out: Box::new(io::stdout()),
            out_is_terminal: io::stdout().is_terminal(),
            write_error: None,
            is_output_closed: false,
            last_client: None,
            last_address_flag: http::ADDRESS_FLAG,
            err: Box::new(io::stderr()),
            input: Box::new(io::stdin()),
            input_is_terminal: io::stdin().is_terminal(),
            variables: Box::new(|name| std::env::var_os(name)),
        }
    }

    pub fn program(&self) -> &str {
        &self.program
    }

    /// Returns true if the program was invoked as `consul`. Commands then print exactly what Consul
    /// prints, without additions, because scripts depend on that output.
    pub fn is_consul(&self) -> bool {
        self.program == "consul"
    }

    /// Returns the original bytes of a command-line argument. They differ from `word` if the
    /// argument was not valid UTF-8.
    pub fn bytes_of<'a>(&'a self, word: &'a str) -> &'a [u8] {
        if !word.contains(char::REPLACEMENT_CHARACTER) {
            return word.as_bytes();
        }
        let argument = self
            .arguments
            .iter()
            .find(|argument| argument.to_string_lossy() == word);
        argument.map_or(word.as_bytes(), |argument| argument.as_bytes())
    }

    /// Returns an environment variable. Bytes that are not UTF-8 are replaced, so that such a value
    /// is not mistaken for an unset variable.
    pub fn variable(&self, name: &str) -> Option<String> {
        self.variable_os(name)
            .map(|value| value.to_string_lossy().into_owned())
    }

    /// Returns the value of an environment variable, unless it is not set or is empty.
    pub fn non_empty_variable(&self, name: &str) -> Option<String> {
        self.variable(name).filter(|value| !value.is_empty())
    }

    /// Returns an environment variable unchanged. Here, as in all methods that read a variable, a
    /// `CONSUL_*` variable that is not set falls back to its `TRIBUNE_*` form.
    pub fn variable_os(&self, name: &str) -> Option<OsString> {
        (self.variables)(&self.variable_in_effect(name))
    }

    /// Returns the name of the variable that is read for `name`, for messages to the user.
    pub fn variable_in_effect(&self, name: &str) -> String {
        let has_value = |name: &str| (self.variables)(name).is_some_and(|value| !value.is_empty());
        variable_in_effect(name, &has_value)
    }

    /// Returns true if an environment variable is valid UTF-8 or is not set.
    pub fn is_variable_utf8(&self, name: &str) -> bool {
        self.variable_os(name)
            .is_none_or(|value| value.to_str().is_some())
    }

    /// Prints `text` as exactly one line. Line breaks in it are escaped.
    pub fn line(&mut self, text: &str) {
        self.write(format!("{}\n", visible::line(text)).as_bytes());
    }

    /// Prints `text` and keeps its line breaks. The caller must escape untrusted parts with
    /// [`visible::line`].
    pub fn print(&mut self, text: &str) {
        self.write(visible::text(text).as_bytes());
    }

    /// Returns true if standard output is a terminal, which means that a person is reading it.
    pub fn is_terminal(&self) -> bool {
        self.out_is_terminal
    }

    /// Prepares a name, such as a key, for printing on one line. The name is escaped for a
    /// terminal. A pipe or a file gets it unchanged, unless it contains a line break.
    pub fn name<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if self.out_is_terminal || text.contains(LINE_BREAKS) {
            visible::line(text)
        } else {
            Cow::Borrowed(text)
        }
    }

    /// Writes `bytes` unchanged to a pipe or a file, but escapes them for a terminal.
    pub fn data(&mut self, bytes: &[u8]) {
        if self.out_is_terminal {
            self.write(visible::bytes(bytes).as_bytes());
        } else {
            self.write(bytes);
        }
    }

    /// Writes `bytes` to standard output without any escaping.
    pub fn write(&mut self, bytes: &[u8]) {
        match self.out.write_all(bytes).and_then(|()| self.out.flush()) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => self.is_output_closed = true,
            Err(error) => self.write_error = Some(error),
        }
    }

    /// Prints a one-line message to standard error. Line breaks in it are escaped.
    pub fn error(&mut self, text: &str) {
        let _ = writeln!(self.err, "{}", message::escape_message(text));
    }

    /// Prints several lines to standard error. Unlike [`Console::error`], this keeps line breaks,
    /// so the caller must escape untrusted text with [`visible::line`].
    pub fn error_lines(&mut self, text: &str) {
        self.eprint(&format!("{text}\n"));
    }

    /// Prints a one-line warning or remark that Consul does not print. Like [`Console::error`], it
    /// goes to standard error, and line breaks in it are escaped.
    pub fn notice(&mut self, text: &str) {
        self.notice_lines(&message::escape_message(text));
    }

    /// Prints several lines that Consul does not print to standard error. Prints nothing if the
    /// program was invoked as `consul`, because scripts then expect Consul's output. The caller
    /// must escape untrusted text with [`visible::line`].
    pub fn notice_lines(&mut self, text: &str) {
        if !self.is_consul() {
            self.error_lines(text);
        }
    }

    /// Prints advice like [`Console::notice_lines`], after an empty line.
    pub fn hint(&mut self, text: &str) {
        self.notice_lines(&format!("\n{text}"));
    }

    /// Like [`Console::error_lines`], but adds no line break at the end.
    pub fn eprint(&mut self, text: &str) {
        let _ = self.err.write_all(visible::text(text).as_bytes());
    }

    /// Shows a progress line that overwrites the previous one, if the output is a terminal. An
    /// empty `text` clears the line.
    pub fn progress(&mut self, text: &str) {
        if self.out_is_terminal {
            self.write(format!("\r{}{CLEAR_REST_OF_LINE}", visible::line(text)).as_bytes());
        }
    }

    /// Shows several progress lines that overwrite the previous ones, if the output is a terminal.
    /// The terminal truncates long lines instead of wrapping them.
    pub fn live(&mut self, text: &str) {
        if self.out_is_terminal {
            let to_first_line = CURSOR_UP.repeat(text.matches('\n').count());
            let text = visible::text(text);
            let output = format!("\r{CLEAR_BELOW}{WRAP_OFF}{text}{WRAP_ON}{to_first_line}\r");
            self.write(output.as_bytes());
        }
    }

    /// Asks a yes/no question, and returns true if the next line of input is `y` or `yes`.
    pub fn confirm(&mut self, question: &str) -> bool {
        self.eprint(&format!("{} [y/N] ", visible::line(question)));
        let mut answer = String::new();
        let _ = BufReader::new((&mut self.input).take(ANSWER_BYTES_MAX)).read_line(&mut answer);
        if !answer.ends_with('\n') {
            self.eprint("\n");
        }
        matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
    }

    pub(crate) fn read_input(&mut self) -> io::Result<Vec<u8>> {
        read_limited(&mut self.input)
    }

    /// Creates an API client from the flags and the environment, and keeps it in `last_client`.
    pub fn client(&mut self, flags: &Parsed) -> Result<Client, Failure> {
        let client = http::client(self, flags)?;
        self.last_client = Some(client.clone());
        self.last_address_flag = http::ADDRESS_FLAG;
        Ok(client)
    }

    /// Like [`Console::client`], for a second agent whose address is in the flag `address_flag`.
    pub fn client_at(
        &mut self,
        flags: &Parsed,
        address_flag: &'static str,
    ) -> Result<Client, Failure> {
        let address = flags.text_or(address_flag, "");
        let client = self.client(&flags.with(http::ADDRESS_FLAG, address))?;
        self.last_address_flag = address_flag;
        Ok(client)
    }

    /// Sends a request and blocks until its response arrives. An error is reported with `failure`
    /// as its prefix.
    pub fn wait<T, E: Display>(
        &self,
        request: impl IntoFuture<Output = Result<T, E>>,
        failure: &str,
    ) -> Result<T, Failure> {
        let request = pin!(request.into_future());
        wait_for(request, failure)
    }

    /// Sends a request whose answer the command can do without, and blocks until the response
    /// arrives. Returns `None` if the request fails.
    pub fn try_wait<T, E: Display>(
        &self,
        request: impl IntoFuture<Output = Result<T, E>>,
    ) -> Option<T> {
        self.wait(request, "").ok()
    }

    /// Creates a console with the given streams and environment variables, for tests of commands.
    pub fn for_test(
        out: impl Write + 'static,
        err: impl Write + 'static,
        input: impl Read + 'static,
        variables: impl Fn(&str) -> Option<String> + 'static,
    ) -> Self {
        Console {
            program: "consul".to_string(),
            arguments: Vec::new(),
            out: Box::new(out),
            out_is_terminal: false,
            write_error: None,
            is_output_closed: false,
            last_client: None,
            last_address_flag: http::ADDRESS_FLAG,
            err: Box::new(err),
            input: Box::new(input),
            input_is_terminal: false,
            variables: Box::new(move |name| variables(name).map(OsString::from)),
        }
    }

    /// Changes the name under which the program appears to have been invoked.
    pub fn called(self, program: &str) -> Self {
        Console {
            program: program.to_owned(),
            ..self
        }
    }
}

/// Implements [`Console::wait`]. The future's type is erased, so that this code is compiled once
/// for each result type instead of once for each request.
fn wait_for<T, E: Display>(
    request: Pin<&mut dyn Future<Output = Result<T, E>>>,
    failure: &str,
) -> Result<T, Failure> {
    match runtime()?.block_on_erased(request) {
        Ok(answer) => Ok(answer),
        Err(error) => Err(Failure::of_error(failure, &error)),
    }
}

/// Creates a single-threaded tokio runtime, on which a command can run async code.
pub fn runtime() -> Result<Runtime, Failure> {
    let built = Builder::new_current_thread().enable_all().build();
    built
        .map(Runtime)
        .map_err(|error| Failure::text(format!("cannot start: {error}")))
}

/// A tokio runtime that erases the type of each future that it runs. Otherwise tokio's scheduler
/// would be compiled again for each command.
pub struct Runtime(tokio::runtime::Runtime);

impl Runtime {
    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        let work = pin!(work);
        self.block_on_erased(work)
    }

    /// Runs `work` to completion. Tokio's `block_on` is generic, so it would be compiled again for
    /// each result type `T`, which enlarges the binary. To avoid that, tokio gets a future that
    /// returns `()`, and the real result is stored in a local variable.
    #[expect(
        clippy::expect_used,
        reason = "tokio returns only when the future is complete"
    )]
    fn block_on_erased<T>(&self, mut work: Pin<&mut dyn Future<Output = T>>) -> T {
        let mut result = None;
        self.poll_until_ready(&mut |context| {
            result = Some(ready!(work.as_mut().poll(context)));
            Poll::Ready(())
        });
        result.expect("the result of the future")
    }

    fn poll_until_ready(&self, poll: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>) {
        self.0.block_on(poll_fn(poll));
    }
}

/// Reads a stream to its end, up to `INPUT_BYTES_MAX`.
///
/// # Errors
/// The stream cannot be read, or is too long.
pub(crate) fn read_limited(stream: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let count = stream.take(INPUT_BYTES_MAX).read_to_end(&mut bytes)?;
    if u64::try_from(count).is_ok_and(|count| count == INPUT_BYTES_MAX) {
        return Err(io::Error::other("input is too large"));
    }
    Ok(bytes)
}
