//! Runs one `sync` block: it waits for changes, and does the steps that the updater asks for.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ring::digest::{Context, SHA256};
use tokio::time::{Instant, sleep_until, timeout};
use tribune_agent_core::sync::{HeldKeys, LostKey, Step, Updater};
use tribune_api::push::{KeysVersion, SyncStatus};
use tribune_base::task::{BoxFuture, spawn_blocking};
use tribune_ordering::CollectOrdered as _;

use crate::error::UpdateError;
use crate::folder::{Changes, Files, Folder, Ledger, Permissions, has_staging};
use crate::inputs::{Fetch, Inputs};
use crate::owner::Owner;
use crate::settings::SyncSettings;
use crate::{commands, render_process, template};

/// Without a change, the files are compared again after this time: somebody may have edited them,
/// or the template.
const COMPARE_INTERVAL: Duration = Duration::from_secs(60);

pub struct Block {
    settings: Arc<SyncSettings>,
    inputs: Inputs,
    updater: Updater,
    /// No update begins before this time; none before the first.
    next_at: Option<Instant>,
    last_error: UpdateError,
}

/// The files for the newest data.
struct Wanted {
    version: KeysVersion,
    keys: HeldKeys,
    files: Files,
}

/// An update before its check.
struct Staged {
    folder: Folder,
    /// None if the files are right already.
    changes: Option<Changes>,
    /// The copy of the new files for the check.
    copy: PathBuf,
}

impl Block {
    pub fn new(settings: SyncSettings, fetch: Fetch) -> Block {
        let (folder, name) = place(&settings);
        let owes_reload = has_staging(folder, &tag(name));
        let name = settings.destination().to_string_lossy().into_owned();
        let updater = Updater::new(name, settings.prefix_text().to_owned(), owes_reload);
        let inputs = Inputs::new(fetch, settings.prefix.clone());
        Block {
            settings: Arc::new(settings),
            inputs,
            updater,
            next_at: None,
            last_error: UpdateError::default(),
        }
    }

    pub fn status(&self) -> &SyncStatus {
        self.updater.status()
    }

    /// The error of the status, for a log that others may read.
    pub fn error_without_values(&self) -> String {
        match &self.last_error {
            UpdateError { cause, output, .. } if output.is_empty() => cause.clone(),
            // Nothing reports a template without keys, and it has no values.
            error if self.settings.prefix.is_none() => error.to_string(),
            UpdateError { cause, .. } => format!("{cause}; `tribune kv applied` shows the details"),
        }
    }

    /// Waits for the next change, and applies it. The status then says how that went. True if it
    /// has other files or an error other than before.
    pub fn update(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(self.wait_and_apply())
    }

    async fn wait_and_apply(&mut self) -> bool {
        if let Some(next_at) = self.next_at {
            sleep_until(next_at).await;
            let pause = self.updater.retry_after().unwrap_or(COMPARE_INTERVAL);
            let _ = timeout(pause, self.inputs.changed()).await;
        } else if self.updater.owes_reload() {
            self.recover().await;
        }
        let before = self.status().clone();
        match self.wanted().await {
            Ok(wanted) => self.apply(Arc::new(wanted)).await,
            Err((version, error)) => self.fail(version, error),
        }
        self.next_at = Some(Instant::now() + self.settings.interval.to_std());
        let SyncStatus { hash, error, .. } = self.status();
        *error != before.error || error.is_empty() && *hash != before.hash
    }

    /// Rolls back an interrupted update without waiting for a server. The program may have started
    /// with mixed files, so it is told. The first update repeats both, and reports their errors.
    async fn recover(&mut self) {
        let settings = self.settings.clone();
        if blocking(move || Ok(open(&settings)?.was_rolled_back))
            .await
            .unwrap_or(false)
        {
            let _ = commands::reload(&self.settings).await;
        }
    }

    fn fail(&mut self, version: Option<KeysVersion>, error: UpdateError) {
        self.updater.fail(version, &error.to_string());
        self.last_error = error;
    }

    async fn wanted(&mut self) -> Result<Wanted, (Option<KeysVersion>, UpdateError)> {
        loop {
            if let Some(error) = self.inputs.error(&BTreeSet::new()) {
                return Err((error.version(), error.text.clone().into()));
            }
            if !self.inputs.is_complete() {
                self.inputs.changed().await;
                continue;
            }
            let keys = self
                .inputs
                .keys
                .values()
                .next()
                .cloned()
                .unwrap_or_default();
            let held = keys.held();
            let (Some(path), (_, Some(name))) = (&self.settings.template, place(&self.settings))
            else {
                return Ok(Wanted {
                    version: keys.version,
                    keys: held,
                    files: keys.values,
                });
            };
            let prefix = self.settings.prefix.clone();
            let services = self.inputs.services.clone();
            let text = |(name, it): (String, Bytes)| (name, String::from_utf8(it.into()).ok());
            let values = keys.values.into_iter().map(text).collect_map();
            let job = template::Job {
                path: path.clone(),
                prefix,
                keys: values,
                services,
            };
            let failed = |output| {
                (
                    Some(keys.version.clone()),
                    UpdateError {
                        output,
                        .."the template failed".to_owned().into()
                    },
                )
            };
            let (output, used) = render_process::render(&job).await.map_err(failed)?;
            let followed = self.inputs.followed_services();
            if !used.is_subset(&followed) {
                // With more data, the template may ask for the others again.
                self.inputs.follow_services(&(&used | &followed));
                continue;
            }
            self.inputs.follow_services(&used);
            if let Some(error) = self.inputs.error(&used) {
                return Err((
                    error.is_refusal.then_some(keys.version),
                    error.text.clone().into(),
                ));
            }
            let files = [(name.to_owned(), output.map_err(failed)?)].into();
            return Ok(Wanted {
                version: keys.version,
                keys: held,
                files,
            });
        }
    }

    async fn apply(&mut self, wanted: Arc<Wanted>) {
        let mut step = Some(
            self.updater
                .begin(wanted.version.clone(), hash(&wanted.files)),
        );
        let mut staged: Option<Arc<Staged>> = None;
        while let Some(now) = step {
            let settings = self.settings.clone();
            let wanted = wanted.clone();
            let owes_reload = self.updater.owes_reload();
            let result = match (now, staged.clone()) {
                (Step::Check, Some(staged)) => commands::check(&settings, &staged.copy)
                    .await
                    .map(|()| true),
                (Step::Rename, Some(staged)) => blocking(move || staged.apply()).await,
                (Step::Reload, _) => commands::reload(&settings).await.map(|()| true),
                _ => blocking(move || Staged::new(&settings, &wanted, owes_reload))
                    .await
                    .map(|new| staged.insert(Arc::new(new)).changes.is_some()),
            };
            step = self
                .updater
                .next(now, result.as_ref().copied().map_err(ToString::to_string));
            match result {
                Err(error) if error.may_pass => self.fail(None, error),
                result => self.last_error = result.err().unwrap_or_default(),
            }
        }
        if let Some(staged) = staged {
            let owes_reload = self.updater.owes_reload();
            let _ = spawn_blocking(move || staged.clean_up(owes_reload)).await;
        }
    }
}

impl Staged {
    fn new(
        settings: &SyncSettings,
        wanted: &Wanted,
        owes_reload: bool,
    ) -> Result<Staged, UpdateError> {
        let mut staged = Staged {
            folder: open(settings)?,
            changes: None,
            copy: PathBuf::new(),
        };
        staged
            .prepare(settings, wanted)
            .inspect_err(|_| staged.clean_up(owes_reload))?;
        Ok(staged)
    }

    fn prepare(&mut self, settings: &SyncSettings, wanted: &Wanted) -> Result<(), UpdateError> {
        let folder = &mut self.folder;
        let (path, name) = place(settings);
        let ledger = Ledger::read(folder, settings.prefix_text())?;
        let keys = ledger
            .keys
            .replaced_by(wanted.keys.clone())
            .map_err(|why| match why {
                LostKey::Unconfirmed(_) => UpdateError {
                    may_pass: true,
                    ..why.to_string().into()
                },
                LostKey::Lost(_) => {
                    let ledger = path.join(Ledger::name(folder));
                    format!(
                        "{why}. The files stay until then, or until you delete {}",
                        ledger.display()
                    )
                    .into()
                }
            })?;
        let old = if name.is_some() {
            &BTreeSet::new()
        } else {
            &ledger.keys.names
        };
        let mut changes = folder.compare(&wanted.files, old)?;
        let has_other_files = !changes.is_empty();
        ledger.update(folder, keys, &mut changes);
        if changes.is_empty() {
            return Ok(());
        }
        // Another process may have changed the files until now.
        if folder.lock()? {
            return self.prepare(settings, wanted);
        }
        if !has_other_files {
            return Ok(folder.apply(&changes)?);
        }
        if !settings.check.is_empty() {
            self.copy = folder.stage_copy(&wanted.files)?;
            self.copy.extend(name);
        }
        self.changes = Some(changes);
        Ok(())
    }

    fn apply(&self) -> Result<bool, UpdateError> {
        self.folder.drop_copy();
        self.changes
            .iter()
            .try_for_each(|changes| self.folder.apply(changes))?;
        Ok(true)
    }

    /// While the staging directory exists, the next process knows that a reload is missing.
    fn clean_up(&self, owes_reload: bool) {
        if owes_reload {
            self.folder.drop_copy()
        } else {
            self.folder.finish()
        }
    }
}

fn open(settings: &SyncSettings) -> Result<Folder, UpdateError> {
    let (path, name) = place(settings);
    let mode = settings.mode_bits()?;
    let owner = Owner::find(&settings.owner)?;
    Ok(Folder::open(
        path,
        &tag(name),
        Permissions {
            mode,
            owner,
            default_mode: Some(0o644),
        },
    )?)
}

/// The folder of a block, and the name of its file if it has a template.
fn place(settings: &SyncSettings) -> (&Path, Option<&str>) {
    let Some(file) = &settings.file else {
        return (settings.destination(), None);
    };
    let folder = file
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty());
    (
        folder.unwrap_or(Path::new(".")),
        file.file_name().and_then(|name| name.to_str()),
    )
}

fn tag(name: Option<&str>) -> String {
    name.map(|name| format!("-{name}")).unwrap_or_default()
}

/// The SHA-256 of names with their contents, in hexadecimal digits.
pub fn hash(files: &Files) -> String {
    let mut context = Context::new(&SHA256);
    for part in files
        .iter()
        .flat_map(|(name, content)| [name.as_bytes(), content])
    {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    context
        .finish()
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, UpdateError> + Send + 'static,
) -> Result<T, UpdateError> {
    spawn_blocking(work)
        .await
        .map_err(|error| error.to_string())?
}
