//! What a handler adds to the audit line of its request.

use std::sync::{Arc, Mutex, PoisonError};

/// A longer name or path is cut.
pub const NAME_CHARS_MAX: usize = 1024;

/// The names of one line: the largest push with keys of 200 bytes. Further ones are counted.
pub const NAMES_BYTES_MAX: usize = 2 << 20;

pub const DENIED: &str = "denied";

/// What only the handler of a request knows. Without an audit log it notes nothing.
#[derive(Clone, Debug, Default)]
pub struct AuditNotes(pub Option<Arc<Mutex<Notes>>>);

#[derive(Debug, Default)]
pub struct Notes {
    pub names: Vec<String>,
    pub names_bytes: usize,
    /// The number of names beyond the limit.
    pub omitted: usize,
    pub verdict: Option<&'static str>,
}

impl AuditNotes {
    /// Names something that the body or the answer names, such as `service` and `web`.
    pub fn name(&self, kind: &str, name: &str) {
        self.change(|notes| {
            if notes.names_bytes > NAMES_BYTES_MAX {
                notes.omitted += 1;
            } else if !name.is_empty() {
                let named = format!("{kind} {}", cut(name));
                notes.names_bytes += named.len();
                notes.names.push(named);
            }
        });
    }

    /// Access control has refused the request, whatever its status is.
    pub fn denied(&self) {
        self.change(|notes| notes.verdict = Some(DENIED));
    }

    /// The request has changed nothing, whatever its status is.
    pub fn failed(&self) {
        self.change(|notes| notes.verdict = Some("failed"));
    }

    pub fn change(&self, change: impl FnOnce(&mut Notes)) {
        if let Some(notes) = &self.0 {
            change(&mut notes.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }
}

pub fn cut(text: &str) -> String {
    text.chars().take(NAME_CHARS_MAX).collect()
}
