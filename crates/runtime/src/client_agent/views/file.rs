//! The file with the views of services and nodes. It is only a cache: an agent that cannot read it
//! starts without views.

use std::io;
use std::sync::Arc;

use tokio::task::spawn_blocking;
use tribune_agent_core::views::{SavedViews, VIEWS_BYTES_MAX, Views};

use super::super::Shared;
use super::{ViewsConfig, last_confirmation, step};
use crate::clock::wall_ms;
use crate::disk::private_file;

const FILE: &str = "views.bin";

/// A keeper has the rows of a service twice.
const FILE_BYTES_MAX: u64 = 2 * VIEWS_BYTES_MAX as u64;

pub(super) fn load(config: &ViewsConfig) -> Views {
    let Some(file) = config.data_dir.as_ref().map(|dir| dir.join(FILE)) else {
        return Views::default();
    };
    let saved: Option<SavedViews> =
        private_file::read_value(&file, FILE_BYTES_MAX).unwrap_or_else(|error| {
            tracing::warn!(?file, %error, "cannot read the saved views: servers send them again");
            None
        });
    Views::restore(saved.unwrap_or_default(), wall_ms(), config.age_max)
}

pub(in super::super) async fn save(shared: &Arc<Shared>) {
    let views = &shared.copies.views;
    let Some(file) = views.config.data_dir.as_ref().map(|dir| dir.join(FILE)) else { return };
    let _turn = views.saving.lock().await;
    let heard = last_confirmation(shared);
    let saved = step(shared, |views, now| views.save(now, wall_ms(), heard.age(now)));
    let write = move || match saved.is_empty() && !file.exists() {
        true => Ok(()),
        false => private_file::write_value(&file, &saved),
    };
    if let Err(error) = spawn_blocking(write).await.map_err(io::Error::other).flatten() {
        tracing::warn!(%error, "a restart without a server would lose views: check the disk");
    }
}
