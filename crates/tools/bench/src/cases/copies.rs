//! What one changed token costs a secondary, among few tokens and among many: the source's answer,
//! the follower's steps and its writes. They run in this process, without a network or a disk.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use tribune_bench::report::Report;
use tribune_federation::{
    FollowInput, FollowStep, Follower, OwnershipReconciler, ReconcileStep, ServerContext, Settings,
};
use tribune_state::acl::{AclCommand, AclKind, AclRow, Details, TokenDetails};
use tribune_state::cluster_settings::SystemCommand;
use tribune_state::level::LEVEL_MAX;
use tribune_state::replication::{CopyCommand, CopyScope, Ownership, OwnershipUpdate};
use tribune_state::{Body, Command, Entry, LogIndex, Permissions, Query, Stamp, Store, View};

use crate::Options;

const CHANGES: usize = 1001;

pub async fn one_token(options: &Options, report: &mut Report) -> Result<()> {
    let mut pairs = [
        Pair::new(options.size(1_000))?,
        Pair::new(options.size(100_000))?,
    ];
    let mut times = [Vec::new(), Vec::new()];
    for change in 0..CHANGES {
        for (pair, times) in pairs.iter_mut().zip(&mut times) {
            times.push(pair.change_token(change)?);
        }
    }
    let names = pairs
        .each_ref()
        .map(|pair| format!("copying one token of {}", pair.tokens));
    for (name, mut times) in names.iter().zip(times) {
        times.sort();
        report.note(name, "µs", times[CHANGES / 2].as_secs_f64() * 1e6);
    }
    report.note_ratio(
        "copying one token, with 100 times as many",
        &names[1],
        &names[0],
    );
    Ok(())
}

/// A primary and its secondary.
struct Pair {
    tokens: usize,
    source: Store,
    copy: Store,
    settings: Settings,
    follower: Follower,
}

impl Pair {
    fn new(tokens: usize) -> Result<Pair> {
        let mut source = cluster(1)?;
        let mut copy = cluster(2)?;
        let primary = "east".to_owned();
        for number in 0..tokens {
            write(
                &mut source,
                Command::Acl(AclCommand::Create(token(number).into())),
            );
        }
        let settings = Settings {
            datacenter: "west".to_owned(),
            primary: primary.clone(),
            has_acl: true,
            has_all_tokens: true,
            replication_token: "replication".into(),
            ..Settings::default()
        };
        let follower = Follower::new(CopyScope::Access, &primary, Duration::ZERO);
        let ownership = Ownership {
            configured: primary.clone(),
            primary,
            configured_in: 0,
            was_primary: false,
            claim: None,
            is_taking_over: false,
        };
        let checked_at = copy.view().copies().reconciled_at();
        let start = OwnershipUpdate {
            checked_at,
            ownership: Some(ownership),
            streams: [].into(),
        };
        write(
            &mut copy,
            Command::Copies(CopyCommand::SetOwnership(start).into()),
        );
        let step =
            OwnershipReconciler::default().step(context(&settings, &copy.view()), None, false);
        let ReconcileStep::Write(streams) = step else {
            bail!("the secondary adds no stream")
        };
        write(&mut copy, streams);
        let mut pair = Pair {
            tokens,
            source,
            copy,
            settings,
            follower,
        };
        pair.follow()?;
        Ok(pair)
    }

    /// Returns the time until the copy has the change. The changes spread over all tokens.
    fn change_token(&mut self, change: usize) -> Result<Duration> {
        let row = AclRow {
            description: change.to_string(),
            ..token(change * 7919 % self.tokens)
        };
        write(
            &mut self.source,
            Command::Acl(AclCommand::Update(row.clone().into())),
        );
        let began = Instant::now();
        self.follow()?;
        let took = began.elapsed();
        let view = self.copy.view();
        let copied = view.acl().get(AclKind::Token, &row.id);
        ensure!(
            copied.is_some_and(|it| it.description == row.description),
            "a change is lost"
        );
        Ok(took)
    }

    /// Runs the follower until it waits for the next change.
    fn follow(&mut self) -> Result<()> {
        let mut input = FollowInput::Woken;
        let mut has_stored = false;
        loop {
            // A server's readers keep a view, so a write must copy what it changes.
            let view = self.copy.view();
            input = match self.follower.step(context(&self.settings, &view), input) {
                FollowStep::Ask(_, Some(_)) if has_stored => return Ok(()),
                FollowStep::Ask(query, _) => {
                    match self
                        .source
                        .view()
                        .body(&Query::Copies(query.into()), &Permissions::All)
                    {
                        Body::Copies(Some(changes)) if changes.has_news => {
                            FollowInput::Changes(Some(changes))
                        }
                        _ => bail!("the source has no news"),
                    }
                }
                FollowStep::Store(commands) => {
                    commands
                        .into_iter()
                        .for_each(|command| write(&mut self.copy, command));
                    has_stored = true;
                    FollowInput::Stored(true)
                }
                _ => bail!("copying has stopped: {:?}", self.follower.status()),
            };
        }
    }
}

fn context<'a>(settings: &'a Settings, view: &'a View) -> ServerContext<'a> {
    let now = Duration::ZERO;
    let random = view.chain();
    ServerContext {
        settings,
        view,
        raft_id: 1,
        is_leader: true,
        now,
        wall_ms: 1,
        random,
    }
}

fn cluster(number: usize) -> Result<Store> {
    let mut store = Store::default();
    write(
        &mut store,
        Command::System(SystemCommand::ClusterId(id(0, number).parse()?)),
    );
    write(&mut store, Command::System(SystemCommand::Level(LEVEL_MAX)));
    Ok(store)
}

fn write(store: &mut Store, command: Command) {
    store.apply(&Entry {
        at: LogIndex(store.at().0 + 1),
        stamp: Stamp::default(),
        command,
    });
}

fn token(number: usize) -> AclRow {
    let details = TokenDetails {
        secret: id(2, number).as_str().into(),
        ..TokenDetails::default()
    };
    AclRow::new(&id(1, number), Details::Token(details))
}

fn id(group: u8, number: usize) -> String {
    format!("{group:08x}-0000-0000-0000-{number:012x}")
}
