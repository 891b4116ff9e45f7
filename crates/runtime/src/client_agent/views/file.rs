//! The file with the views of services and nodes. It is only a cache: an agent that cannot read it
//! starts without views.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::task::spawn_blocking;
use tribune_agent_core::views::{VIEWS_BYTES_MAX, Views};

use super::super::Shared;
use super::{ViewsConfig, last_confirmation, step};
use crate::clock::wall_ms;
use crate::disk::private_file;

const FILE: &str = "views.bin";

/// A keeper has the rows of a service twice.
const FILE_BYTES_MAX: u64 = 2 * VIEWS_BYTES_MAX as u64;

pub(super) fn load(config: &ViewsConfig) -> Views {
    let read = |dir: &PathBuf| private_file::read_cached(&dir.join(FILE), FILE_BYTES_MAX);
    let saved = config.data_dir.as_ref().and_then(read);
    Views::restore(saved.unwrap_or_default(), wall_ms(), config.age_max)
}

pub(in super::super) async fn save(shared: &Arc<Shared>) {
    let views = &shared.copies.views;
    let Some(file) = views.config.data_dir.as_ref().map(|dir| dir.join(FILE)) else { return };
    let _turn = views.saving.lock().await;
    let heard = last_confirmation(shared);
    let saved = step(shared, |views, now| views.save(now, wall_ms(), heard.age(now)));
    if !saved.is_empty() || file.exists() {
        let _ = spawn_blocking(move || private_file::write_cached(&file, &saved)).await;
    }
}
