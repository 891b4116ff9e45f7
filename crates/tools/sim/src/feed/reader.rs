//! A program that reads the feed. It stops after any change, and goes on at any server.

use tribune_state::feed::{Change, FeedQuery, FeedTopic, Position, Row, TopicRows};
use tribune_state::{Body, Caller, Query};

use super::history::{History, TOKENS, any_of, any_topic, bytes};
use super::server::Server;
use crate::rng::Rng;
use crate::stats::Stats;
use crate::violation::{RuleResult, hold};

pub struct Reader {
    query: FeedQuery,
    caller: Caller,
    rows: TopicRows,
}

impl Reader {
    pub fn new(rng: &mut Rng) -> Reader {
        let many = [
            FeedTopic::Services,
            FeedTopic::Checks,
            FeedTopic::Prefix("a/".into()),
        ];
        let topic = if rng.chance(700) {
            many[rng.place(3)].clone()
        } else {
            any_topic(rng)
        };
        let query = FeedQuery {
            topics: vec![topic],
            ..FeedQuery::default()
        };
        Reader {
            query,
            caller: any_of(rng, &TOKENS).into(),
            rows: TopicRows::default(),
        }
    }

    pub fn read(
        &mut self,
        server: &Server,
        history: &History,
        rng: &mut Rng,
        stats: &mut Stats,
    ) -> RuleResult {
        let Some((batch, _)) = server.read(&self.query, &self.caller) else {
            return Ok(());
        };
        let before = self.query.after.map(|it| it.index);
        hold(
            "no index goes back",
            before <= Some(batch.end.index),
            || format!("{batch:?}"),
        )?;
        if let Some((_, rows)) = &batch.snapshot {
            stats.count("resets of readers", 1);
            self.rows = rows.clone().into();
        }
        for change in &batch.changes {
            self.apply(change)?;
            if rng.chance(200) {
                stats.count_fault("reader stopped within a batch", true);
                self.query.after = Some(Position {
                    index: change.index,
                    place: Some(change.place),
                    ..batch.end
                });
                return Ok(());
            }
        }
        self.query.after = Some(batch.end);
        if batch.end.place.is_some() {
            return Ok(());
        }
        let all = Query::Feed(Box::new(FeedQuery {
            after: None,
            ..self.query.clone()
        }));
        let permissions = history.permissions(batch.end.index, &self.caller);
        let Body::Feed(truth) = history.state(batch.end.index).body(&all, &permissions) else {
            return Ok(());
        };
        let truth = TopicRows::from(truth.snapshot.map(|(_, rows)| rows).unwrap_or_default());
        hold(RULE, bytes(&truth) == bytes(&self.rows), || {
            format!("{:?} has {:?}", self.query, self.rows)
        })
    }

    fn apply(&mut self, change: &Change) -> RuleResult {
        let rows = Vec::from(self.rows.clone());
        let is_known = |row: &Row| rows.iter().any(|known| bytes(known) == bytes(row));
        hold(RULE, change.before.iter().all(is_known), || {
            format!("it lacks the row before {change:?}")
        })?;
        self.rows.apply(change);
        Ok(())
    }
}

const RULE: &str = "no gap without a reset";
