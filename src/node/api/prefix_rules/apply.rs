//! Pure. Fills in the time to live and the consistency level that a request has left out.

use std::num::NonZeroU64;

use super::{Interval, PrefixRules, Rule, RuleId};
use crate::base::condition::proposal::Effect;
use crate::base::consistency::ConsistencyLevel;
use crate::node::api::request::op::{DataOp, KeyWrite, ScanRequest, TransactionRequest, WatchMode};
use crate::node::coordinator::batch::Content;
use crate::node::coordinator::expiry::Expiry;
use crate::node::core::admission::DefaultLevels;

impl PrefixRules {
    /// Applies the rules to an operation, on a node with these defaults. Returns the rule that has chosen its level.
    #[inline(never)]
    pub(in crate::node::api) fn apply(&self, op: &mut DataOp<'_>, node: DefaultLevels) -> Option<RuleId> {
        let choice = |default| LevelChoice { default, may_lower: true, has_zone: node.has_zone };
        let read = choice(node.read);
        let write = choice(node.write);
        match op {
            DataOp::Get { key, level, .. } => read.fill(level, [self.of_key(key)]),
            DataOp::MultiGet { keys, level, .. } => read.fill(level, keys.iter().map(|key| self.of_key(key))),
            DataOp::Scan(ScanRequest { from, to, level, .. }) => {
                read.fill(level, self.of_range(from.as_deref(), to.as_deref()))
            }
            DataOp::Past(request) => self.apply(&mut request.read, node),
            DataOp::Watch(watch) => match &mut watch.mode {
                WatchMode::LongPoll(poll) => read.fill(&mut poll.level, [self.of_key(&watch.keys.prefix)]),
                WatchMode::Lines | WatchMode::Events => None,
            },
            DataOp::Write(KeyWrite { key, content, effect, options }) => {
                let interval = self.of_key(key);
                interval.rule.fill_expiry(&mut options.expiry, content, effect);
                let choice = if options.condition.is_some() { write.at_least(ConsistencyLevel::Quorum) } else { write };
                choice.fill(&mut options.level, [interval])
            }
            DataOp::Batch(items, level, _) => {
                for item in items.iter_mut() {
                    let rule = self.of_key(item.key.as_bytes()).rule;
                    rule.fill_expiry(&mut item.expiry, &item.content, &mut Effect::Replace);
                }
                write.fill(level, items.iter().map(|item| self.of_key(item.key.as_bytes())))
            }
            DataOp::Transaction(request) => {
                let choice = if request.writes() { write } else { read };
                self.apply_to_transaction(request, choice.at_least(ConsistencyLevel::Quorum))
            }
            DataOp::DeletePrefix(request) => {
                let least = match node.write {
                    ConsistencyLevel::LocalQuorum => node.write,
                    _ => ConsistencyLevel::Quorum,
                };
                let to = request.upper_bound();
                write.at_least(least).fill(&mut request.level, self.of_range(Some(&request.from), Some(&to)))
            }
            // A state and its lock never expire, and always use a majority.
            DataOp::TerraformState(_) => None,
        }
    }

    fn apply_to_transaction(&self, request: &mut TransactionRequest<'_>, choice: LevelChoice) -> Option<RuleId> {
        for item in &mut request.items {
            if let Some((content, effect)) = &mut item.write {
                let rule = self.of_key(item.key.as_bytes()).rule;
                rule.fill_expiry(&mut item.options.expiry, content, effect);
            }
        }
        choice.fill(&mut request.level, request.items.iter().map(|item| self.of_key(item.key.as_bytes())))
    }
}

impl Rule {
    /// Gives the rule's time to live to a put or an increment that says nothing about expiry.
    fn fill_expiry(self, expiry: &mut Option<Expiry>, content: &Content<'_>, effect: &mut Effect) {
        let Some(ttl) = self.ttl.filter(|_| expiry.is_none()) else {
            return;
        };
        match (content, effect) {
            (Content::Deleted, _) | (_, Effect::KeepExpiry | Effect::KeepValue) => return,
            (_, Effect::Increment(increment)) => increment.ttl_ms = NonZeroU64::new(ttl.as_millis() as u64),
            (_, Effect::Replace) => {}
        }
        *expiry = Some(Expiry::ByRule(ttl));
    }
}

/// Chooses the level for one kind of request.
#[derive(Clone, Copy)]
struct LevelChoice {
    /// The strictest named level that such a request meets without rules.
    default: ConsistencyLevel,
    may_lower: bool,
    has_zone: bool,
}

impl LevelChoice {
    /// Returns the choice for a request that needs `least` anyway, and that a rule can only make stricter.
    fn at_least(self, least: ConsistencyLevel) -> LevelChoice {
        LevelChoice { default: stricter(self.default, least), may_lower: false, ..self }
    }

    /// Sets `level` to the strictest one of the request's keys, unless the client has chosen it. Returns the rule
    /// that has set it.
    fn fill<'r>(self, level: &mut ConsistencyLevel, keys: impl IntoIterator<Item = &'r Interval>) -> Option<RuleId> {
        if *level != ConsistencyLevel::Default {
            return None;
        }
        let mut strictest_rule = None;
        let mut strictest = ConsistencyLevel::Default;
        let mut may_lower = self.may_lower;
        for Interval { rule, id, .. } in keys {
            may_lower &= rule.level != ConsistencyLevel::Default;
            if rank(rule.level) > rank(strictest) {
                strictest = rule.level;
                strictest_rule = Some(*id);
            }
        }
        if strictest == ConsistencyLevel::LocalQuorum && !self.has_zone {
            strictest = ConsistencyLevel::Quorum;
        }
        if !may_lower && rank(strictest) <= rank(self.default) {
            return None;
        }
        *level = strictest;
        strictest_rule
    }
}

fn stricter(a: ConsistencyLevel, b: ConsistencyLevel) -> ConsistencyLevel {
    std::cmp::max_by_key(a, b, |level| rank(*level))
}

/// Orders the named levels by strictness.
fn rank(level: ConsistencyLevel) -> u8 {
    match level {
        ConsistencyLevel::Default | ConsistencyLevel::Exactly(_) => 0,
        ConsistencyLevel::One => 1,
        ConsistencyLevel::LocalQuorum => 2,
        ConsistencyLevel::Quorum => 3,
        ConsistencyLevel::All => 4,
    }
}
