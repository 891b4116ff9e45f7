//! The process as commands see it: its streams, its environment and its name. Tests replace them. A
//! closed stream is not an error, since `| head` closes one.
//! Invariant: data from outside cannot control the terminal, for example clear the screen. Only
//! [`Console::write`] passes bytes on as they are, and [`Console::data`] to a file or a pipe.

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

use super::command::Failure;
use super::flags::Parsed;
use super::{http, message};

/// The largest input from standard input or a file: more than any value or export that a server
/// accepts, and less than would exhaust the memory.
const INPUT_BYTES_MAX: u64 = 1 << 30;
/// The longest answer to a question.
const ANSWER_BYTES_MAX: u64 = 1 << 10;

/// The characters at which some program ends a line. Python's `splitlines` knows all of them.
const LINE_BREAKS: [char; 10] = [
    '\n', '\r', '\x0b', '\x0c', '\x1c', '\x1d', '\x1e', '\u{85}', '\u{2028}', '\u{2029}',
];

/// The value of an environment variable.
type Variables = dyn Fn(&str) -> Option<OsString>;

pub struct Console {
    program: String,
    /// The words of the command line as they came.
    pub arguments: Vec<OsString>,
    out: Box<dyn Write>,
    out_is_terminal: bool,
    /// Why some output is lost, such as a full disk.
    pub write_error: Option<io::Error>,
    /// True once the reader of the output has gone.
    pub is_output_closed: bool,
    err: Box<dyn Write>,
    input: Box<dyn Read>,
    /// True if a person can answer a question.
    pub input_is_terminal: bool,
    variables: Box<Variables>,
    /// The client of the command, which knows why a request was refused.
    pub last_client: Option<Client>,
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
            err: Box::new(io::stderr()),
            input: Box::new(io::stdin()),
            input_is_terminal: io::stdin().is_terminal(),
            variables: Box::new(|name| std::env::var_os(name)),
        }
    }

    pub fn program(&self) -> &str {
        &self.program
    }

    /// True if the program is called by the name of Consul's. Then scripts get exactly its output,
    /// without additions.
    pub fn is_consul(&self) -> bool {
        self.program == "consul"
    }

    /// The bytes of a word, which may not be UTF-8.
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

    /// An environment variable. Bytes that are not UTF-8 are replaced, so that such a value is not
    /// mistaken for an unset variable.
    pub fn variable(&self, name: &str) -> Option<String> {
        self.variable_os(name)
            .map(|value| value.to_string_lossy().into_owned())
    }

    pub fn variable_os(&self, name: &str) -> Option<OsString> {
        (self.variables)(name)
    }

    /// True also for a variable that is not set.
    pub fn is_variable_utf8(&self, name: &str) -> bool {
        self.variable_os(name)
            .is_none_or(|value| value.to_str().is_some())
    }

    /// A line of output, and never more than one.
    pub fn line(&mut self, text: &str) {
        self.write(format!("{}\n", visible::line(text)).as_bytes());
    }

    /// Lines of output. The caller must escape untrusted text with [`visible::line`].
    pub fn print(&mut self, text: &str) {
        self.write(visible::text(text).as_bytes());
    }

    /// True if a person reads the output, and not a script.
    pub fn is_terminal(&self) -> bool {
        self.out_is_terminal
    }

    /// A name within data, on one line. A program gets it exactly, unless it has a line break.
    pub fn name<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if self.out_is_terminal || text.contains(LINE_BREAKS) {
            visible::line(text)
        } else {
            Cow::Borrowed(text)
        }
    }

    /// Data as it is for a program or a file, and as text for a terminal.
    pub fn data(&mut self, bytes: &[u8]) {
        if self.out_is_terminal {
            return self.write(visible::bytes(bytes).as_bytes());
        }
        self.write(bytes);
    }

    /// Bytes as they are.
    pub fn write(&mut self, bytes: &[u8]) {
        match self.out.write_all(bytes).and_then(|()| self.out.flush()) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => self.is_output_closed = true,
            Err(error) => self.write_error = Some(error),
        }
    }

    /// One message to standard error. Line breaks in it are escaped.
    pub fn error(&mut self, text: &str) {
        let _ = writeln!(self.err, "{}", message::escape_message(text));
    }

    /// A message of several lines to standard error. Unlike [`Console::error`], it keeps line
    /// breaks, so the caller must escape untrusted text with [`visible::line`].
    pub fn error_lines(&mut self, text: &str) {
        self.eprint(&format!("{text}\n"));
    }

    /// Like [`Console::error_lines`], but adds no line break at the end.
    pub fn eprint(&mut self, text: &str) {
        let _ = self.err.write_all(visible::text(text).as_bytes());
    }

    /// A line for a person who waits, in place of the one before. An empty one clears it.
    pub fn progress(&mut self, text: &str) {
        if self.out_is_terminal {
            self.write(format!("\r{}\x1b[K", visible::line(text)).as_bytes());
        }
    }

    /// Lines for a person who waits, in place of those before. Long ones are cut by the terminal.
    pub fn live(&mut self, text: &str) {
        if self.out_is_terminal {
            let (text, up) = (
                visible::text(text),
                "\x1b[A".repeat(text.matches('\n').count()),
            );
            self.write(format!("\r\x1b[J\x1b[?7l{text}\x1b[?7h{up}\r").as_bytes());
        }
    }

    /// Asks a question. True if the next line of the input is `y` or `yes`.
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

    pub fn client(&mut self, flags: &Parsed) -> Result<Client, Failure> {
        http::client(self, flags).inspect(|client| self.last_client = Some(client.clone()))
    }

    /// Sends a request and waits for its answer. `failure` is what an error's text begins with.
    pub fn wait<T, E: Display>(
        &self,
        request: impl IntoFuture<Output = Result<T, E>>,
        failure: &str,
    ) -> Result<T, Failure> {
        let request = pin!(request.into_future());
        wait_for(request, failure)
    }

    /// A console with these streams and variables, for tests of commands.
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
            err: Box::new(err),
            input: Box::new(input),
            input_is_terminal: false,
            variables: Box::new(move |name| variables(name).map(OsString::from)),
        }
    }

    /// The same console for a program with another name.
    pub fn called(self, program: &str) -> Self {
        Console {
            program: program.to_owned(),
            ..self
        }
    }
}

/// The body of [`Console::wait`], which all requests with the same result share.
fn wait_for<T, E: Display>(
    request: Pin<&mut dyn Future<Output = Result<T, E>>>,
    failure: &str,
) -> Result<T, Failure> {
    match runtime()?.result_of(request) {
        Ok(answer) => Ok(answer),
        Err(error) => Err(Failure::of_error(failure, &error)),
    }
}

/// For a command that prints between its requests.
pub fn runtime() -> Result<Runtime, Failure> {
    let built = Builder::new_current_thread().enable_all().build();
    built
        .map(Runtime)
        .map_err(|error| Failure::text(format!("cannot start: {error}")))
}

/// Hides the types of futures from tokio, which would compile its scheduler for each command.
pub struct Runtime(tokio::runtime::Runtime);

impl Runtime {
    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        let work = pin!(work);
        self.result_of(work)
    }

    #[expect(
        clippy::expect_used,
        reason = "tokio returns only when the future is complete"
    )]
    fn result_of<T>(&self, mut work: Pin<&mut dyn Future<Output = T>>) -> T {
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

/// The whole content of a stream.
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
