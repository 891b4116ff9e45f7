//! How an agent and its callers get tokens: the agent's own tokens, the first policies and tokens
//! of a cluster, and logins. What a token allows is decided by the servers, in `tribune_state`.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod agent_tokens;
pub mod initial_file;
pub mod login;
pub mod missing_tokens;
pub mod node_token;
#[cfg(test)]
mod tests;
pub mod token_tasks;
pub mod vault_warning;
