//! The access keys that sign a request.

/// AWS access keys. This type does not implement `Debug`, so that no log line can show them.
#[derive(Clone)]
pub(super) struct Keys {
    pub id: String,
    pub secret: String,
    /// The session token of temporary keys. Permanent keys have none.
    pub session_token: Option<String>,
}

/// The parts of the access keys that one source of credentials provides. Any may be missing.
pub(super) struct PartialKeys {
    pub id: Option<String>,
    pub secret: Option<String>,
    pub session_token: Option<String>,
}

impl PartialKeys {
    /// Returns the complete keys, or `None` if the id or the secret is missing.
    pub fn complete(self) -> Option<Keys> {
        Some(Keys {
            id: self.id.filter(|id| !id.is_empty())?,
            secret: self.secret?,
            session_token: self.session_token.filter(|token| !token.is_empty()),
        })
    }
}
