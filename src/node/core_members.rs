//! The part of the event loop that deals with other members: inbound links, outbound links and the timers of the
//! cluster.
//!
//! A peer connects like a client. After the handshake, its connection is transferred to the core that it asked for,
//! which serves it as an inbound link. Replies and requests to peers are sent at the end of each iteration, with one
//! write per link.

use std::time::Duration;

use super::changing::{Changing, Parts};
use super::core::Core;
use super::mailbox::Asker;
use super::mesh::{Guest, HandOver, Kind, Msg};
use super::replica::link::{Context, Ended, Served};
use super::replica::requests;
use super::router::Cluster;
use super::sight::Reach;
use crate::rt::net::Token;

/// An inbound link on which nothing has arrived for this long, not even a heartbeat, is closed.
const SERVED_SILENCE_MAX: Duration = Duration::from_secs(15);
/// How long a node that is shutting down waits for a peer to disconnect after the graceful close of its link.
const FAREWELL_PATIENCE: Duration = Duration::from_millis(500);

impl Core<'_> {
    /// Passes a readiness event to the socket's owner: a client connection, an inbound link, a membership RPC or an
    /// outbound link.
    pub(super) fn on_ready(&mut self, token: Token, readable: bool, writable: bool) {
        if self.conns.contains_key(&token) || self.router.cluster.is_none() {
            return self.serve_one(token, |conn, context, input| {
                conn.on_ready(context, input, readable, writable)
            });
        }
        if self.served.contains_key(&token) {
            self.serve_peer(token, readable);
        } else if let Some(cluster) = &mut self.router.cluster
            && !cluster
                .changing
                .on_ready(&mut self.net, &cluster.members, token, &mut self.input)
        {
            let (peers, ready) = (&mut cluster.members.peers, (readable, writable));
            peers.on_ready(&mut self.net, token, &mut self.input, ready);
        }
    }

    fn serve_peer(&mut self, token: Token, readable: bool) {
        self.lend(token, |served, context, input| {
            served.on_ready(context, input, readable)
        });
    }

    /// Starts to serve a peer's connection as an inbound link.
    pub(super) fn welcome(&mut self, token: Token, guest: Guest) {
        let Some(cluster) = &self.router.cluster else {
            return self.net.close(token);
        };
        let secret = cluster.members.config.secret.as_ref();
        let served = Served::new(token, guest, secret, self.now, self.rt.room().size());
        self.served.insert(token, served);
        self.lend(token, |served, context, _| served.begin(context));
    }

    /// Runs `serve` on one inbound link, passes on the requests that it has queued, and removes the link if it has
    /// ended.
    fn lend(
        &mut self,
        token: Token,
        serve: impl FnOnce(&mut Served, &mut Context<'_>, &mut [u8]) -> Result<(), Ended>,
    ) {
        let (served, cluster) = (self.served.get_mut(&token), &self.router.cluster);
        let Some((served, cluster)) = served.zip(cluster.as_ref()) else {
            return;
        };
        let (mut motions, mut inquiries, mut questions) = (Vec::new(), Vec::new(), Vec::new());
        let mut context = Context {
            questions: &mut questions,
            door: cluster.changing.lowest_epoch(),
            motions: &mut motions,
            inquiries: &mut inquiries,
            net: &mut self.net,
            shards: &mut self.router.shards,
            members: &cluster.members,
            refuses: self.refuses_members,
        };
        let served = serve(served, &mut context, &mut self.input);
        for (job, question) in questions {
            cluster
                .changing
                .answer(&self.router.shards, Asker::Peer(job), question);
        }
        if let Err(ended) = served {
            self.end_served(token, &ended);
        }
        for job in inquiries {
            self.router.tell_vitals(job);
        }
        for (job, motion) in motions {
            self.router.decide(Asker::Peer(job), motion);
        }
    }

    fn end_served(&mut self, token: Token, ended: &Ended) {
        self.net.close(token);
        if let Some(served) = self.served.remove(&token)
            && let Ended::Fault(why) = ended
        {
            let line = format!("link of peer {}: {why}", served.name());
            let logger = &self.router.shards.logger;
            logger.warn_once_a_minute(&line, &line);
        }
    }

    /// Sends the queued replies and requests to other members, with one write per link.
    pub(super) fn send_to_peers(&mut self) {
        let mut answers = std::mem::take(&mut self.router.peer_answers);
        let mut touched: Vec<Token> = Vec::new();
        for (job, digest, reply) in answers.drain(..) {
            if let Some(served) = self.served.get_mut(&job.token) {
                requests::tell(&reply, digest, |message| served.answer(job.id, message));
                touched.push(job.token);
            }
        }
        self.router.peer_answers = answers;
        touched.sort_unstable();
        touched.dedup();
        for token in touched {
            let sent = self
                .served
                .get_mut(&token)
                .map(|served| served.push_out(&mut self.net));
            if let Some(Err(ended)) = sent {
                self.end_served(token, &ended);
            }
        }
        if let Some(cluster) = &mut self.router.cluster {
            let peers = &mut cluster.members.peers;
            peers.flush(&mut self.net);
            let memory = &self.router.shards.memory;
            // The size counts twice, because the rows are also kept until all replicas have answered. But a hung member
            // must not use up the memory that clients need, so at most a quarter of the budget for requests is counted.
            let cores = self.router.shards.owners.cores();
            let most = self.rt.room().size() as usize / 4 / cores;
            memory.members.set(most.min(2 * peers.asked_bytes()));
        }
    }

    /// Closes the inbound links gracefully. Returns true once all peers have disconnected, or have had time to.
    pub(super) fn take_leave(&mut self) -> bool {
        let until = *self.leave_at.get_or_insert(self.now + FAREWELL_PATIENCE);
        self.served.retain(|token, served| {
            let stays = served.take_leave(&mut self.net).is_ok();
            if !stays {
                self.net.close(*token);
            }
            stays
        });
        self.served.is_empty() || self.now >= until
    }

    /// Closes all inbound and outbound links. Data that has already been sent still arrives.
    pub(super) fn close_links(&mut self) {
        for token in std::mem::take(&mut self.served).into_keys() {
            self.net.close(token);
        }
        if let Some(cluster) = &mut self.router.cluster {
            cluster.members.peers.close(&mut self.net);
        }
    }

    /// Handles the timers for request deadlines, repair, heartbeats and hints, and closes inbound links that have gone
    /// silent.
    pub(super) fn look_at_members(&mut self) {
        self.router.look_at_dues();
        let shards = &self.router.shards;
        let Some(cluster) = &mut self.router.cluster else {
            return;
        };
        let Cluster {
            members, healing, ..
        } = &mut **cluster;
        healing.look_at_repair(shards, members);
        healing.look_at_gaps(shards, members);
        healing.look_at_closed(shards, members);
        let is_due = members.peers.wake_at() <= self.now;
        if is_due {
            members.peers.tick(&mut self.net);
        }
        if is_due || cluster.changing.wake_at().is_some_and(|at| at <= self.now) {
            self.look_at_changes();
        }
        if !is_due {
            return;
        }
        self.router.sweep_promises();
        if let Some(cluster) = &mut self.router.cluster {
            let (members, healing) = (&mut cluster.members, &mut cluster.healing);
            healing.look_at_purging(&mut self.router.shards, members);
        }
        self.share_view();
        self.look_at_handoffs();
        let silent = |served: &Served| self.now.since(served.heard) > SERVED_SILENCE_MAX;
        let gone = self.served.iter().filter(|(_, served)| silent(served));
        let gone: Vec<Token> = gone.map(|(token, _)| *token).collect();
        for token in gone {
            self.end_served(token, &Ended::Gone);
        }
    }

    /// Runs `work` on this core's state for membership changes. Returns `None` on a standalone node.
    fn with_changing<R>(
        &mut self,
        work: impl FnOnce(&mut Changing, &mut Parts<'_>) -> R,
    ) -> Option<R> {
        let Cluster {
            members,
            healing,
            changing,
            ..
        } = &mut **self.router.cluster.as_mut()?;
        Some(work(
            changing,
            &mut Parts {
                net: &mut self.net,
                shards: &mut self.router.shards,
                members,
                healing,
            },
        ))
    }

    /// Executes the requests of the membership tasks. Returns true if there were any.
    pub(super) fn run_errands(&mut self) -> bool {
        self.with_changing(Changing::run_errands).unwrap_or(false)
    }

    /// Handles another core's message about the members.
    pub(super) fn on_news_of_members(&mut self, from: usize, kind: Kind) {
        self.with_changing(|changing, parts| match kind {
            Kind::Met(name, node) => parts.members.met(&name, node),
            Kind::Pulse(pulse) => parts.members.peers.take_pulse(pulse),
            Kind::Purge(message) => parts
                .healing
                .on_purge_message(parts.members, from, *message),
            Kind::Saw(view) => parts.members.saw(from, view),
            Kind::Changing(word) => changing.on_word(parts, from, *word),
            _ => {}
        });
    }

    /// Advances a membership change, using the epoch watermarks of the inbound links.
    fn look_at_changes(&mut self) {
        let Some(cluster) = &self.router.cluster else {
            return;
        };
        let (roster, door) = (
            &cluster.members.peers.roster,
            cluster.changing.lowest_epoch(),
        );
        let links = || self.served.iter().filter(|(_, served)| served.is_link());
        let heard = links()
            .map(|(_, link)| link.epochs.0)
            .min()
            .unwrap_or(u64::MAX);
        let ahead = links().filter(|(_, link)| link.epochs.1 > roster.epoch.number);
        let ahead = ahead.map(|(_, link)| link.name().to_owned()).collect();
        // A former member that has not learned of its removal reconnects after its link is closed, and is then told.
        let has_left = |link: &Served| {
            roster
                .own_seat()
                .and(roster.epoch.seat(link.name()))
                .is_none()
        };
        let is_over =
            |link: &Served| door == roster.epoch.number && link.epochs.1 <= door && has_left(link);
        let gone: Vec<Token> = links()
            .filter(|(_, link)| is_over(link))
            .map(|(token, _)| *token)
            .collect();
        gone.into_iter()
            .for_each(|token| self.end_served(token, &Ended::Gone));
        if self.with_changing(|changing, parts| changing.look(parts, heard, ahead)) == Some(true) {
            self.router.choose_watch_sources_anew();
            self.share_view();
        }
    }

    fn look_at_handoffs(&mut self) {
        if let Some(cluster) = &mut self.router.cluster {
            let (members, healing) = (&cluster.members, &mut cluster.healing);
            healing.look_at_handoffs(&self.router.shards, members);
        }
    }

    /// How many of the other members this core has heard from since the start, or knows to be unreachable.
    pub(super) fn look_around(&mut self) -> Reach {
        let now = self.rt.now();
        let cluster = self.router.cluster.as_mut();
        cluster.map_or(Reach::Everybody, |cluster| {
            cluster.members.peers.look_around(now)
        })
    }

    /// Sends this core's view of the cluster to the other cores, if it has changed.
    pub(super) fn share_view(&mut self) {
        if let Some(cluster) = &mut self.router.cluster {
            let owing = cluster.healing.owing(&cluster.members);
            let links = self.served.values();
            let users = links.filter_map(|link| Some((link.name(), link.user()?)));
            let port = &mut self.router.shards.port;
            cluster.members.share_view(owing, users, port);
        }
    }

    /// Persists the dirty slices that must be sent to other members. Returns true once all of them are on disk.
    pub(super) fn save_all_marks(&mut self) -> bool {
        self.router.cluster.as_mut().is_none_or(|cluster| {
            let (members, healing) = (&cluster.members, &mut cluster.healing);
            healing.save_all_marks(&self.router.shards, members)
        })
    }

    /// Transfers a connection that turned out to be a peer's to the core that is to serve it.
    pub(super) fn hand_over(&mut self, token: Token, guest: Option<(usize, Guest)>) {
        match guest {
            Some((core, guest)) if core == self.rt.core() => self.welcome(token, guest),
            Some((core, guest)) => match self.net.detach(token) {
                Ok(connection) => {
                    let parcel = HandOver { connection, guest };
                    self.router
                        .shards
                        .port
                        .send(core, Msg(Kind::HandOver(parcel)));
                }
                Err(_) => self.net.close(token),
            },
            None => self.net.close(token),
        }
    }
}
