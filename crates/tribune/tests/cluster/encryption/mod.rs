//! TLS between agents, the keys of gossip, and the certificates from `setup`.

mod chains;
mod join_token;
mod keyring;
mod refusals;
mod renamed;
mod rollout;
pub mod setup;

use std::path::Path;

use serde_json::{Value, json};
use tribune_testkit::{Agent, AgentCommand, command, wait_until_equal};

use crate::support::calls::{CLOSED, await_text, eventually, run, send, try_run};
use crate::support::tls::{NEW_KEY, OLD_KEY, STRICT, make_ca, show, trust};
use crate::{program_path, temp_dir};
