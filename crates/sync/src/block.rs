//! Runs one `sync` block: it waits for changes, and does the steps that the updater asks for.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ring::digest::{Context, SHA256};
use tokio::time::{Instant, sleep_until, timeout};
use tribune_agent_core::sync::{Step, Updater};
use tribune_api::push::{KeysVersion, SyncStatus};

use crate::folder::{Changes, Files, Folder, Permissions, has_staging};
use crate::inputs::{Fetch, Inputs};
use crate::owner::Owner;
use crate::settings::SyncSettings;
use crate::{apart, commands, template};

/// Without a change, the files are compared again after this time: somebody may have edited them,
/// or the template.
const COMPARE_INTERVAL: Duration = Duration::from_secs(60);

pub struct Block {
    settings: Arc<SyncSettings>,
    inputs: Inputs,
    updater: Updater,
    /// No update begins before this time; none before the first.
    next_at: Option<Instant>,
}

/// New files in the hidden folder.
struct Staged {
    folder: Folder,
    changes: Changes,
    prefix: String,
    /// The files that belong to keys, before and after the rename.
    lists: [BTreeSet<String>; 2],
}

impl Block {
    pub fn new(settings: SyncSettings, fetch: Fetch) -> Block {
        let (folder, name) = place(&settings);
        let owes_reload = has_staging(folder, &tag(name));
        let name = settings.destination().to_string_lossy().into_owned();
        let updater = Updater::new(name, settings.prefix_text().to_owned(), owes_reload);
        let inputs = Inputs::new(fetch, settings.prefix.clone());
        Block { settings: Arc::new(settings), inputs, updater, next_at: None }
    }

    pub fn status(&self) -> &SyncStatus {
        self.updater.status()
    }

    /// Waits for the next change, and applies it. The status then says how that went. True if it
    /// has other files or another error than before.
    pub async fn update(&mut self) -> bool {
        if let Some(next_at) = self.next_at {
            sleep_until(next_at).await;
            let pause = self.updater.retry_after().unwrap_or(COMPARE_INTERVAL);
            let _ = timeout(pause, self.inputs.changed()).await;
        }
        let before = self.status().clone();
        match self.wanted().await {
            Ok((version, files)) => self.apply(version, Arc::new(files)).await,
            Err((version, why)) => self.updater.fail(version, &why),
        }
        self.next_at = Some(Instant::now() + self.settings.interval.to_std());
        let SyncStatus { hash, error, .. } = self.status();
        *error != before.error || error.is_empty() && *hash != before.hash
    }

    /// The files that the newest data means.
    async fn wanted(&mut self) -> Result<(KeysVersion, Files), (Option<KeysVersion>, String)> {
        loop {
            if let Some(error) = self.inputs.error(&BTreeSet::new()) {
                return Err((error.version(), error.text.clone()));
            }
            if !self.inputs.is_complete() {
                self.inputs.changed().await;
                continue;
            }
            let keys = self.inputs.keys.values().next().cloned().unwrap_or_default();
            let (Some(path), (_, Some(name))) = (&self.settings.template, place(&self.settings))
            else {
                return Ok((keys.version, keys.values));
            };
            let (prefix, services) = (self.settings.prefix.clone(), self.inputs.services.clone());
            let text = |(name, it): (String, Bytes)| (name, String::from_utf8(it.into()).ok());
            let values = keys.values.into_iter().map(text).collect();
            let job = template::Job { path: path.clone(), prefix, keys: values, services };
            let failed = |why| (Some(keys.version.clone()), why);
            let (output, used) = apart::render(&job).await.map_err(failed)?;
            let followed = self.inputs.followed_services();
            if !used.is_subset(&followed) {
                // With more data, the template may ask for the others again.
                self.inputs.follow_services(&(&used | &followed));
                continue;
            }
            self.inputs.follow_services(&used);
            if let Some(error) = self.inputs.error(&used) {
                return Err((error.is_refusal.then_some(keys.version), error.text.clone()));
            }
            let files = [(name.to_owned(), output.map_err(failed)?)].into();
            return Ok((keys.version, files));
        }
    }

    async fn apply(&mut self, version: KeysVersion, files: Arc<Files>) {
        let mut step = Some(self.updater.begin(version, hash(&files)));
        let mut staged: Option<Arc<Staged>> = None;
        while let Some(now) = step {
            let (settings, files) = (self.settings.clone(), files.clone());
            let result = match (now, staged.clone()) {
                (Step::Check, Some(staged)) => {
                    let mut new = staged.folder.staging_path();
                    new.extend(place(&settings).1);
                    commands::check(&settings, &new).await.map(|()| true)
                }
                (Step::Rename, Some(staged)) => blocking(move || staged.rename()).await,
                (Step::Reload, _) => commands::reload(&settings).await.map(|()| true),
                _ => blocking(move || Staged::new(&settings, &files))
                    .await
                    .map(|new| !staged.insert(Arc::new(new)).changes.is_empty()),
            };
            step = self.updater.next(now, result);
        }
        // While the hidden folder exists, the next process knows that a reload is missing.
        if let Some(staged) = staged.filter(|_| !self.updater.owes_reload()) {
            let _ = tokio::task::spawn_blocking(move || staged.folder.clean_up()).await;
        }
    }
}

impl Staged {
    fn new(settings: &SyncSettings, files: &Files) -> Result<Staged, String> {
        let (path, name) = place(settings);
        let (mode, owner) = (Some(settings.mode_bits()?), Owner::find(&settings.owner)?);
        let folder = Folder::open(path, &tag(name), Permissions { mode, owner })?;
        let names: BTreeSet<String> = files.keys().cloned().collect();
        let prefix = settings.prefix_text().to_owned();
        let old = if name.is_some() { names.clone() } else { folder.read_list(&prefix)? };
        let changes = folder.compare(files, &old)?;
        let stage = || {
            folder.check_access(&changes)?;
            folder.stage(files, &changes, !settings.check.is_empty())?;
            // All files were there already, so no rename follows.
            if changes.is_empty() { folder.write_list(&prefix, &names) } else { Ok(()) }
        };
        if !changes.is_empty() || names != old {
            stage().inspect_err(|_| folder.clean_up())?;
        }
        Ok(Staged { folder, changes, prefix, lists: [old, names] })
    }

    fn rename(&self) -> Result<bool, String> {
        let Staged { folder, changes, prefix, lists: [old, new] } = self;
        // A crash during the rename must not leave a file that is in no list.
        if !new.is_subset(old) {
            folder.write_list(prefix, &(old | new))?;
        }
        folder.rename(changes)?;
        if !old.is_subset(new) {
            folder.write_list(prefix, new)?;
        }
        Ok(true)
    }
}

/// The folder of a block, and the name of its file if it has a template.
fn place(settings: &SyncSettings) -> (&Path, Option<&str>) {
    let Some(file) = &settings.file else { return (settings.destination(), None) };
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty());
    (folder.unwrap_or(Path::new(".")), file.file_name().and_then(|name| name.to_str()))
}

fn tag(name: Option<&str>) -> String {
    name.map(|name| format!("-{name}")).unwrap_or_default()
}

/// The SHA-256 of names with their contents, in hexadecimal digits.
pub fn hash(files: &Files) -> String {
    let mut context = Context::new(&SHA256);
    for part in files.iter().flat_map(|(name, content)| [name.as_bytes(), content]) {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    context.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?
}
