//! What a handler adds to the audit line of its request.

use std::sync::{Arc, Mutex, PoisonError};

/// A name or path in the audit log is truncated to this many characters.
pub const NAME_CHARS_MAX: usize = 1024;

/// The size limit for the names of all keys, services and other objects in one audit line. It is
/// enough for the largest multi-key write, if each key has 200 bytes. Objects beyond the limit are
/// counted, but not named.
pub const NAMES_BYTES_MAX: usize = 2 << 20;

pub const DENIED: &str = "denied";

/// Collects the facts for a request's audit line that only its handler knows. It holds `None`, and
/// records nothing, if there is no audit log.
#[derive(Clone, Debug, Default)]
pub struct AuditNotes(pub Option<Arc<Mutex<Notes>>>);

#[derive(Debug, Default)]
pub struct Notes {
    pub names: Vec<String>,
    pub names_bytes: usize,
    /// How many affected objects the audit line does not name, because `NAMES_BYTES_MAX` was
    /// reached.
    pub omitted: usize,
    pub verdict: Option<&'static str>,
}

impl AuditNotes {
    /// Records an object that the request body or the response refers to, such as the `kind`
    /// `service` with the `name` `web`.
    pub fn name(&self, kind: &str, name: &str) {
        self.change(|notes| {
            if notes.names_bytes > NAMES_BYTES_MAX {
                notes.omitted += 1;
            } else if !name.is_empty() {
                let entry = format!("{kind} {}", cut(name));
                notes.names_bytes += entry.len();
                notes.names.push(entry);
            }
        });
    }

    /// Records that access control refused the request, whatever the response's status is.
    pub fn denied(&self) {
        self.change(|notes| notes.verdict = Some(DENIED));
    }

    /// Records that the request changed nothing, whatever the response's status is.
    pub fn failed(&self) {
        self.change(|notes| notes.verdict = Some("failed"));
    }

    pub fn change(&self, change: impl FnOnce(&mut Notes)) {
        if let Some(notes) = &self.0 {
            change(&mut notes.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }
}

/// Truncates a name or path to the length that the audit log allows.
pub fn cut(text: &str) -> String {
    text.chars().take(NAME_CHARS_MAX).collect()
}
