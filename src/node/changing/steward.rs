//! The proposer of membership changes. It executes an operator's request, has the epochs decided by Paxos, announces
//! them, and ends a joint epoch when streaming has finished.
//!
//! 1. Collect reports from all members and joining nodes, and plan the change.
//! 2. Have the joint epoch decided, and announce it to all nodes.
//! 3. Poll the senders until all report that they have finished streaming.
//! 4. Have the stable epoch decided, and announce it.
//!
//! The remaining work always follows from what is on the disks, so any member can continue for a proposer that has
//! died. It does no harm if two members do so at once.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use serde_json::json;

use super::desk::Desk;
use super::errand::{Awaited, Call, Errand};
use crate::cluster::change::{Declined, Order, Plan, Reports, Silence, no_majority, plan};
use crate::cluster::epoch::Epoch;
use crate::cluster::layout::Layout;
use crate::cluster::report::{Question, Report, Wish};
use crate::cluster::vote::{Ballot, Poll, votes_needed};
use crate::node::peer::roster::Role;

/// The maximum number of ballots that are tried for one epoch.
const BALLOTS_MAX: usize = 8;
/// The upper limit of the random pause between two ballots, in milliseconds.
const BALLOT_PAUSE_MS_MAX: u64 = 200;
/// The shortest interval at which the first member that is up checks whether streaming has finished.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// The delay before a standby member checks whether streaming has finished, before an unfinished Paxos round is
/// completed, and between join requests.
const STAND_BY: Duration = Duration::from_secs(3);
/// The number of standby members, which also check whether streaming has finished.
const DEPUTIES: usize = 2;
/// The minimum time between two RPCs to a node that appears to be in another epoch.
const COMPARE_EVERY: Duration = Duration::from_millis(200);

impl Desk {
    /// Sends a membership RPC to all these nodes concurrently, and returns their reports. If this node is among them,
    /// it handles the request locally. A later epoch in a response is adopted.
    async fn ask(self: &Rc<Self>, names: BTreeSet<&String>, epoch: &Epoch, wish: Wish) -> Reports {
        let question = Question {
            epoch: epoch.clone(),
            wish,
        };
        let json: Rc<[u8]> = serde_json::to_vec(&question).unwrap_or_default().into();
        let call = |name: &String| {
            let (name, question, answer) = (name.clone(), Rc::clone(&json), Awaited::new());
            (name != self.config.own_name()).then(|| {
                self.errands.push(Errand::Call(Call {
                    name,
                    question,
                    answer: Rc::clone(&answer),
                }));
                answer
            })
        };
        let calls: Vec<_> = names.into_iter().map(|name| (name, call(name))).collect();
        let mut reports = Reports::new();
        for (name, call) in calls {
            let parsed = |json: Vec<u8>| {
                serde_json::from_slice::<Report>(&json).map_err(|error| error.to_string())
            };
            let report = match call {
                Some(answer) => answer.get().await.and_then(parsed),
                None => self.hear(question.clone()).await,
            };
            if let Ok(Report {
                later: Some(later), ..
            }) = &report
            {
                // A failure to write has been logged, and the next RPC returns the epoch again.
                self.learn(later).await.ok();
            }
            let is_known =
                name == self.config.own_name() || self.facts.borrow().current.contains(name);
            reports.insert(
                name.clone(),
                report.map_err(|why| Silence {
                    why,
                    may_be_old: !is_known,
                }),
            );
        }
        reports
    }

    /// Exchanges epochs with the node called `name` in the background, so that both end up with the later one.
    pub(super) fn compare_with(self: &Rc<Self>, name: String) {
        self.chore(
            format!("compare {name}"),
            COMPARE_EVERY,
            async move |desk| {
                desk.ask(BTreeSet::from([&name]), &desk.epoch(), Wish::Report)
                    .await;
            },
        );
    }

    /// Returns the current epoch if this node may propose changes: it must be a member and, in epoch 0, must be
    /// serving.
    fn own_epoch(&self) -> Result<Epoch, Declined> {
        match (self.role(), &self.facts.borrow().doubt) {
            (Role::Member, Some(why)) if self.kept.borrow().number() == 0 => {
                Err(Declined::Refused(format!("ask another member: {why}")))
            }
            (Role::Member, _) => Ok(self.epoch()),
            _ => Err(Declined::Refused(format!(
                "{} is no member: ask one that is",
                self.config.own_name()
            ))),
        }
    }

    /// Plans a membership change and, unless it is a dry run, has its joint epoch decided. Returns whether the change
    /// was started, and the plan as JSON.
    pub(super) async fn carry_out(
        self: &Rc<Self>,
        order: Order,
    ) -> Result<(bool, String), Declined> {
        let order = order.spelt()?;
        let (now, reports) = loop {
            let now = self.own_epoch()?;

            let names = now
                .members()
                .map(|seat| &seat.name)
                .chain(order.newcomers())
                .filter(|_| now.next.is_none());
            let reports = self.ask(names.collect(), &now, Wish::Report).await;
            if self.epoch().number == now.number {
                break (now, reports);
            }
        };
        let Plan {
            epoch,
            transfers,
            prelude,
        } = plan(&now, &order, &reports)?;
        if let Some(prelude) = prelude.filter(|_| !order.dry_run) {
            self.decide(&now, Some(&prelude)).await?;
            return Err(Declined::NotYet(
                "the members must first clean up rows left over from earlier member lists".to_owned(),
            ));
        }
        if !order.dry_run {
            let decided = self.decide(&now, Some(&epoch)).await?;
            if (&decided.next, &decided.lost) != (&epoch.next, &epoch.lost)
                && decided.what != epoch.what
            {
                return Err(preceded(&epoch.what, &decided));
            }
        }
        let copies = epoch.next.as_ref().map(|next| next.copies());
        let body =
            json!({"epoch": epoch.number, "what": epoch.what, "n": copies, "transfers": transfers});
        Ok((!order.dry_run, format!("{body}\n")))
    }

    /// Cancels the change in progress by proposing a stable epoch with the old configuration. Returns true and the
    /// result as JSON.
    pub(super) async fn cancel(self: &Rc<Self>) -> Result<(bool, String), Declined> {
        let now = self.own_epoch()?;
        if now.next.is_none() {
            return Err(Declined::Refused(format!(
                "epoch {}: nothing moves",
                now.number
            )));
        }
        let wish = now.ended(false);
        match self.decide(&now, Some(&wish)).await? {
            decided if (decided.number, &decided.what) != (wish.number, &wish.what) => {
                Err(preceded(&wish.what, &decided))
            }
            _ => Ok((
                true,
                format!("{}\n", json!({"epoch": wish.number, "what": wish.what})),
            )),
        }
    }

    /// Runs Paxos for the epoch after `now`, and returns the decided epoch, or a later one if this node learns of it
    /// meanwhile. `wish` is the value to propose if no acceptor has accepted another. If it is `None`, only a value
    /// that has already been accepted is completed.
    async fn decide(self: &Rc<Self>, now: &Epoch, wish: Option<&Epoch>) -> Result<Epoch, Declined> {
        let all = now.list.seats.len();
        let needed = votes_needed(all, now.has_heir() || wish.is_some_and(Epoch::has_heir));
        let (mut highest, mut failure) = (
            self.kept.borrow().vote.1.promised,
            no_majority(0, all, needed),
        );
        for _ in 0..BALLOTS_MAX {
            let ballot = Ballot {
                round: highest.round + 1,
                chance: self.rt.entropy(),
            };
            let (mut poll, mut answers) = self.poll(now, ballot, None).await;
            let value = poll
                .accepted
                .take()
                .map(|(_, value)| value)
                .or(wish.cloned());
            if let Some(value) = value.filter(|_| poll.ayes >= needed) {
                failure = Declined::Unknown;
                (poll, answers) = self.poll(now, ballot, Some(&value)).await;
                if poll.ayes >= needed {
                    self.announce(now, &value).await;
                    return Ok(value);
                }
            }
            if self.epoch().number > now.number {
                return Ok(self.epoch());
            }
            if poll.highest == ballot {
                return Err(if failure == Declined::Unknown {
                    failure
                } else {
                    no_majority(answers, all, needed)
                });
            }
            highest = poll.highest;
            self.rt
                .sleep(Duration::from_millis(
                    1 + self.rt.entropy() % BALLOT_PAUSE_MS_MAX,
                ))
                .await;
        }
        Err(if failure == Declined::Unknown {
            failure
        } else {
            Declined::NotYet("others are changing the cluster".to_owned())
        })
    }

    /// Runs one Paxos phase: prepare if `value` is `None`, and accept otherwise. Returns the result, and the number of
    /// voters that have responded.
    async fn poll(
        self: &Rc<Self>,
        now: &Epoch,
        ballot: Ballot,
        value: Option<&Epoch>,
    ) -> (Poll<Epoch>, usize) {
        let wish = Wish::Vote(ballot, value.cloned().map(Box::new));
        let reports = self
            .ask(now.voters().map(|seat| &seat.name).collect(), now, wish)
            .await;
        let votes = reports
            .into_iter()
            .filter_map(|(name, report)| report.ok().filter(|it| it.is_of(now, &name))?.vote);
        let (mut poll, mut answers) = (Poll::new(ballot), 0);
        for vote in votes {
            poll.add(vote);
            answers += 1;
        }
        (poll, answers)
    }

    /// Announces a decided epoch. The joining nodes are told first, because the other members will connect to them. A
    /// node that is not reached learns of the epoch through a handshake.
    async fn announce(self: &Rc<Self>, before: &Epoch, epoch: &Epoch) {
        self.ask(
            epoch.comers().map(|seat| &seat.name).collect(),
            epoch,
            Wish::Report,
        )
        .await;
        let all = before
            .members()
            .chain(epoch.voters())
            .map(|seat| &seat.name);
        // A failure to write has been logged, and the other members will report the epoch again.
        self.learn(epoch).await.ok();
        self.ask(all.collect(), epoch, Wish::Report).await;
    }

    /// Starts the background tasks that the current state calls for: ending a joint epoch, completing an open vote,
    /// asking to join, and replacing the members named by `-accept-member`.
    pub(super) fn tend(self: &Rc<Self>) {
        let changes = &self.config.changes;
        let (is_moving, is_open) = {
            let kept = self.kept.borrow();
            (
                kept.epoch
                    .as_ref()
                    .is_some_and(|epoch| epoch.next.is_some()),
                kept.vote.1.accepted.is_some(),
            )
        };
        if is_moving {
            self.chore("end".to_owned(), ASK_EVERY, Desk::end_move);
        }
        if is_open {
            self.chore("vote".to_owned(), ASK_EVERY, Desk::complete_vote);
        }
        if !changes.asks.is_empty() && self.role() == Role::Waiting {
            self.chore("join".to_owned(), STAND_BY, async |desk| {
                let asks = &desk.config.changes.asks;
                let member = &asks[desk.rt.entropy() as usize % asks.len()];
                desk.ask(
                    BTreeSet::from([member]),
                    &desk.epoch(),
                    Wish::Join(desk.config.own_name().to_owned()),
                )
                .await;
            });
        }
        if self.kept.borrow().number() > 0 {
            changes
                .accept
                .iter()
                .for_each(|name| self.accept(name.clone()));
        }
    }

    /// Polls the senders of a joint epoch, and proposes the stable epoch once all have finished streaming. The first
    /// member that is up polls most often, the next `DEPUTIES` members poll less often, and the others do not poll.
    async fn end_move(self: &Rc<Self>) {
        let Ok(now) = self.own_epoch() else {
            return self.rt.sleep(STAND_BY).await;
        };
        let Ok((layout, names)) = Layout::of(&now) else {
            return;
        };
        let senders: BTreeSet<String> = layout
            .moves()
            .iter()
            .map(|it| names[it.from.index()].to_owned())
            .collect();
        let mut waited = Duration::ZERO;
        while self.kept.borrow().number() == now.number
            && now.next.is_some()
            && !self.rt.stop().is_raised()
        {
            let before_me = now
                .members()
                .take_while(|seat| seat.name != self.config.own_name());
            let rank = before_me
                .filter(|seat| self.facts.borrow().up.contains(&seat.name))
                .count();
            // The interval grows with the time waited, because a short delay matters less in a long transfer.
            let pause = if rank == 0 {
                (waited / 10).clamp(ASK_EVERY, STAND_BY)
            } else {
                STAND_BY
            };
            self.rt.sleep(pause).await;
            waited += pause;
            if rank > DEPUTIES || self.kept.borrow().number() != now.number {
                continue;
            }
            let reports = self.ask(senders.iter().collect(), &now, Wish::Report).await;
            let is_done = |name: &String| {
                reports[name]
                    .as_ref()
                    .is_ok_and(|it| it.is_of(&now, name) && it.has_handed_over)
            };
            if senders.iter().all(is_done) {
                let mut calm = now.ended(true);
                senders.iter().for_each(|name| calm.note_present(name));
                // If the vote fails, the next iteration tries again.
                self.decide(&now, Some(&calm)).await.ok();
            }
        }
    }

    /// Completes a Paxos round in which this node has accepted a value, if no epoch is decided within a few seconds.
    /// The value may have been chosen without any node knowing it.
    async fn complete_vote(self: &Rc<Self>) {
        let number = self.kept.borrow().number();
        self.rt
            .sleep(STAND_BY + Duration::from_millis(self.rt.entropy() % 1000))
            .await;
        if let Ok(now) = self.own_epoch()
            && now.number == number
        {
            self.decide(&now, None).await.ok();
        }
    }

    /// Starts a membership change that adds a node which has asked to join.
    pub(super) fn take_in(self: &Rc<Self>, name: String) {
        self.try_order(Order {
            add: vec![name],
            ..Order::default()
        });
    }

    /// Applies `-accept-member` after epoch 0: while the member is down, tries to replace it, which succeeds if it has
    /// come back with another data directory.
    fn accept(self: &Rc<Self>, name: String) {
        if !self.facts.borrow().up.contains(&name) {
            self.try_order(Order {
                replace: [(name.clone(), name)].into(),
                force: true,
                ..Order::default()
            });
        }
    }

    /// Executes a membership change in the background. No client waits for the result, so a refusal is only logged.
    fn try_order(self: &Rc<Self>, order: Order) {
        let what = order.what();
        self.chore(what.clone(), STAND_BY, async move |desk| {
            if let Err(Declined::Bad(why) | Declined::Refused(why) | Declined::NotApplied(why)) =
                desk.carry_out(order).await
            {
                desk.logger
                    .warn_once_a_minute(&what, &format!("{what}: {why}"));
            }
        });
    }
}

/// Returns the error for a proposal that has lost against the epoch `decided`.
fn preceded(what: &str, decided: &Epoch) -> Declined {
    Declined::Refused(format!(
        "\"{what}\" is not done: \"{}\" was decided first (epoch {})",
        decided.what, decided.number
    ))
}
