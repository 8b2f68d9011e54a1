//! A simulated operator, which changes the membership amid all other activity. It adds, removes and replaces members,
//! sets N, cancels changes, and sometimes requests two at once. Once all faults are healed it adds every node, and the
//! cluster must reach a stable epoch.
//!
//! The operator sends its requests over HTTP, but reads the decided epochs from the disks. There it also checks that no
//! epoch number has two different contents, that no disk goes back to an older epoch, and that no two members have the
//! same number for their versions.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::book::Book;
use super::client::machine;
use super::line::Line;
use super::plan::Plan;
use super::town::Town;
use crate::base::sealed;
use crate::base::time::Instant;
use crate::cluster::change::{Order, Setting};
use crate::cluster::epoch::{CANCEL, Epoch, spelt};
use crate::judge::answer::Reply;
use crate::node::peer::epoch_file::{FILE, Kept};
use crate::rt::Rt;

/// The operator's client id.
const ID: u16 = 500;
const PATIENCE: Duration = Duration::from_secs(20);
/// How long requests that were routed by a joint epoch can outlast it, in the absence of faults.
const NEEDED_FOR: Duration = Duration::from_millis(250);
/// The time within which all members route by a newly decided epoch, in the absence of faults.
const KNOWN_WITHIN: Duration = Duration::from_secs(1);
/// A membership change that lasts longer than this is cancelled.
const MOVES_WITHIN: Duration = Duration::from_secs(30);

pub(super) struct Operator {
    rt: Rt,
    rng: fastrand::Rng,
    plan: Rc<Plan>,
    book: Rc<Book>,
    /// For each node: the UUID of its disk, and the raw and decoded content of its epoch file.
    disks: BTreeMap<u16, (u128, Vec<u8>, Kept)>,
    /// All decided epochs by number. The first is derived from the nodes' flags.
    epochs: BTreeMap<u64, Epoch>,
    /// When the latest epoch was first seen.
    since: Instant,
    next_at: Instant,
    /// The number of requests that have not been answered.
    open: Rc<Cell<usize>>,
}

impl Operator {
    pub(super) fn new(town: &Town, plan: &Rc<Plan>, book: &Rc<Book>) -> Option<Operator> {
        plan.changes?;

        Some(Operator {
            rt: town.world.boot(machine(ID), 1).remove(0),
            rng: fastrand::Rng::with_seed(plan.seed ^ 0x6f70_6572),
            plan: Rc::clone(plan),
            book: Rc::clone(book),
            disks: BTreeMap::new(),
            epochs: BTreeMap::from([(0, town.first_epoch())]),
            since: town.world.now(),
            next_at: town.world.now(),
            open: Rc::default(),
        })
    }

    fn latest(&self) -> &Epoch {
        self.epochs
            .values()
            .next_back()
            .expect("the first is always there")
    }

    /// Reads the epoch files from all disks, and checks their invariants.
    fn look(&mut self, town: &Town) {
        let latest = self.latest().number;
        for node in town.names() {
            let bytes = town
                .disk(node)
                .read_durable(&self.plan.options.dir.join(FILE))
                .unwrap_or_default();
            let known = self
                .disks
                .get(&node)
                .filter(|known| known.0 == town.uuid(node));
            if known.is_some_and(|known| known.1 == bytes) {
                continue;
            }
            let kept: Kept = sealed::decode(&bytes, u32::MAX).unwrap_or_default();
            // A failed write may have reached the disk nevertheless, but the node has told no peer about it.
            let is_sound = !self.plan.faults.failing_disks && !self.plan.faults.full_disks;
            if is_sound && known.is_some_and(|known| known.2.number() > kept.number()) {
                self.book.broken(format!(
                    "node {node} has gone back to epoch {}",
                    kept.number()
                ));
            }
            kept.epoch.iter().for_each(|epoch| self.note(epoch));
            self.disks.insert(node, (town.uuid(node), bytes, kept));
        }
        if self.latest().number != latest {
            self.since = town.world.now();
        }
        let epoch = self.latest();
        if self.open.get() > 0 || epoch.next.is_some() || epoch.number != latest {
            self.book
                .changing_until
                .set(town.world.now() + KNOWN_WITHIN);
        }
        let stays = |name: &str| {
            epoch.list.seat(name).is_some()
                && epoch
                    .next
                    .as_ref()
                    .is_none_or(|next| next.seat(name).is_some())
        };
        self.book.stayers.replace(
            town.names()
                .filter(|node| stays(&town.name(*node)))
                .collect(),
        );
    }

    fn note(&mut self, epoch: &Epoch) {
        match self.epochs.insert(epoch.number, epoch.clone()) {
            Some(other) if other != *epoch => self
                .book
                .broken(format!("one epoch is both {epoch:?} and {other:?}")),
            Some(_) => {}
            None => self.book.count(|sums| {
                match (epoch.next.is_some(), epoch.what.starts_with(CANCEL)) {
                    (true, _) => {}
                    (false, true) => sums.cancelled += 1,
                    (false, false) => sums.changes += 1,
                }
            }),
        }
        if epoch.members().any(|a| {
            epoch
                .members()
                .any(|b| a.number == b.number && a.name != b.name)
        }) {
            self.book
                .broken(format!("two members stamp with one number in {epoch:?}"));
        }
    }

    /// Returns the members whose disks are gone, and the member that is to be declared lost.
    fn lost(&self, town: &Town) -> Vec<u16> {
        let is_lost = |node: &u16| {
            let seat = self.latest().seat(&town.name(*node));
            seat.is_some_and(|seat| {
                !seat.is_of(&spelt(town.uuid(*node)))
                    || town.doomed == Some((*node, town.uuid(*node)))
            })
        };
        town.names().filter(is_lost).collect()
    }

    /// Sends the next change request, if it is due.
    pub(super) fn act(&mut self, town: &mut Town) {
        self.look(town);
        let Some(changes) = self
            .plan
            .changes
            .filter(|_| self.open.get() == 0 && town.world.now() >= self.next_at)
        else {
            return;
        };
        self.next_at = town.world.now() + Duration::from_millis(self.rng.u64(1..=changes.pause_ms));
        if self.latest().next.is_some() {
            if self.rng.u8(..12) == 0 || town.world.now().since(self.since) > MOVES_WITHIN {
                self.send(town, None);
            }
            return;
        }
        for _ in 0..1 + usize::from(self.rng.u8(..4) == 0) {
            let order = self.draw(town);
            self.send(town, Some(order));
        }
    }

    /// Returns the nodes that are members, and those that are not.
    fn parted(&self, town: &Town) -> (Vec<u16>, Vec<u16>) {
        town.names()
            .partition(|node| self.latest().seat(&town.name(*node)).is_some())
    }

    fn draw(&mut self, town: &mut Town) -> Order {
        let (members, spares) = self.parted(town);
        let lost = self.lost(town).first().copied();
        let old = lost
            .or(self.rng.choice(members.iter().copied()))
            .unwrap_or(1);
        let (name, new) = (town.name(old), self.rng.choice(spares.iter().copied()));
        let least = self.plan.copies_min();
        let mut order = Order {
            lost: lost.iter().map(|_| name.clone()).collect(),
            ..Order::default()
        };
        match (self.rng.u8(..8), new) {
            (0..=2, Some(new)) if lost.is_none() => {
                let all = spares
                    .iter()
                    .filter(|node| **node == new || self.rng.u8(..4) == 0);
                order.add = all
                    .collect::<Vec<_>>()
                    .into_iter()
                    .map(|node| self.ready(town, *node))
                    .collect();
            }
            (3 | 4, Some(new)) if members.len() > 1 => {
                order.replace = [(name, self.ready(town, new))].into()
            }
            (0..=5, _) if members.len() > usize::from(least) => order.remove = vec![name],
            _ if lost.is_some() => order.replace = [(name.clone(), name)].into(),
            (_, _) if self.plan.changes.is_some_and(|it| it.varies_copies) && self.rng.bool() => {
                order.set = [(
                    "n".to_owned(),
                    Setting::Number(self.rng.u32(u32::from(least)..=5)),
                )]
                .into();
            }
            _ => {
                order.set = [(
                    "virtual_nodes".to_owned(),
                    Setting::Number([1, 4, 16][self.rng.usize(..3)]),
                )]
                .into()
            }
        }
        order
    }

    /// Prepares a non-member for joining by giving it an empty disk, if it may be stopped. Returns its name.
    fn ready(&mut self, town: &mut Town, node: u16) -> String {
        let epoch = self.latest();
        let has_it = |node: &u16| {
            self.disks
                .get(node)
                .is_some_and(|disk| disk.2.number() == epoch.number)
        };
        let members = self.parted(town).0;
        let may_stop = match self.plan.faults.are_none() {
            // Without faults, stopping the node must not make any request fail.
            true => members.iter().all(has_it) && town.world.now().since(self.since) > NEEDED_FOR,
            false => {
                2 * members.iter().filter(|node| has_it(node)).count() > epoch.list.seats.len()
            }
        };
        let has_voted = self.disks.get(&node).is_some_and(|disk| !disk.1.is_empty());
        if may_stop && (!town.waits(node) || has_voted) {
            town.start_waiting(node);
        }
        town.name(node)
    }

    /// Sends a change request to a random member, or a cancellation if `order` is `None`.
    fn send(&mut self, town: &Town, order: Option<Order>) {
        let node = self.rng.choice(self.parted(town).0).unwrap_or(1);
        let (method, what) = order
            .as_ref()
            .map_or(("DELETE", "cancel".to_owned()), |order| {
                ("POST", order.what())
            });
        let body = order
            .and_then(|order| serde_json::to_string(&order).ok())
            .unwrap_or_default();
        let request = format!(
            "{method} /cluster HTTP/1.1\r\nHost: node\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let (rt, book, open) = (
            self.rt.clone(),
            Rc::clone(&self.book),
            Rc::clone(&self.open),
        );
        open.update(|open| open + 1);
        book.changing_until.set(town.world.now() + KNOWN_WITHIN);
        self.rt.spawn(async move {
            let mut line = Line::new(&rt);
            let (reply, at) = line
                .ask(node, &[request.into_bytes()], PATIENCE)
                .await
                .remove(0);
            line.hang_up();
            match reply {
                Reply::Answer { status: 202, .. } => {
                    book.step(at, &format!("\"{what}\" at node {node} is decided"))
                }
                reply => book.step(at, &format!("\"{what}\" at node {node}: {}", reply.show())),
            }
            open.update(|open| open - 1);
        });
    }

    /// Takes one step towards a stable cluster of all nodes with the plan's N. Returns true once that is reached and
    /// cleanup has finished.
    pub(super) fn conclude(&mut self, town: &mut Town) -> bool {
        self.look(town);
        let now = town.world.now();
        if self.open.get() > 0 || now < self.next_at {
            return false;
        }
        self.next_at = now + Duration::from_millis(500);
        let (lost, spares) = (self.lost(town), self.parted(town).1);
        if self.latest().next.is_some() {
            if !lost.is_empty() && now.since(self.since) > MOVES_WITHIN {
                self.send(town, None);
            }
            return false;
        }
        let mut order = Order::default();
        if let Some(node) = lost.first() {
            order.replace = [(town.name(*node), town.name(*node))].into();
            // The node may have rows from an attempt that was cancelled.
            order.force = true;
        } else if !spares.is_empty() {
            order.add = spares
                .into_iter()
                .map(|node| self.ready(town, node))
                .collect();
        } else if self.latest().list.n != self.plan.copies {
            order.set = [("n".to_owned(), Setting::Number(self.plan.copies.into()))].into();
        } else {
            let is_done = |kept: &Kept| {
                kept.number() == self.latest().number
                    && kept.unclean.is_empty()
                    && kept.vote.1.accepted.is_none()
            };
            return self.disks.values().all(|disk| is_done(&disk.2));
        }
        self.send(town, Some(order));
        false
    }
}
