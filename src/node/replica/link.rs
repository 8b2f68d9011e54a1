//! An inbound link: a connection that another member has opened to send its requests to this node.
//!
//! The link begins as `GET /internal/peer`. The handshake responds with `101` and moves the connection to the requested
//! core, or with a 4xx status and the reason if the nodes are incompatible. A request is answered at once if possible,
//! and otherwise through `Asker::Peer` when the store has replied.
//!
//! If the cluster has a secret, nothing is served until the peer has proven that it knows the secret. An invalid frame
//! closes the link. Its requests in flight then have an unknown outcome, as after any broken connection.

use std::io;

use crate::base::limits::PEER_UNSENT_BYTES_MAX;
use crate::base::time::Instant;
use crate::cluster::health::PONGS_TO_RETURN_FLAPPING;
use crate::node::mailbox::Job;
use crate::node::mesh::{Guest, Heed, Motion};
use crate::node::peer::membership::Membership;
use crate::node::shards::Shards;
use crate::rt::net::{Net, Token};
use crate::wire::epochs::Epochs;
use crate::wire::frame;
use crate::wire::message::{Message, Why};
use crate::wire::observe::Observe;
use crate::wire::order::Order;
use crate::wire::proof::{Role, Secret};

/// The parts of the core that a link may use while the event loop serves it.
pub(crate) struct Context<'a> {
    pub net: &'a mut Net,
    pub shards: &'a mut Shards,
    pub members: &'a Membership,
    /// Compare-and-set requests that members have forwarded. The event loop passes them to the coordinator.
    pub motions: &'a mut Vec<(Job, Motion)>,
    /// Requests for this node's status, which the event loop also passes on.
    pub inquiries: &'a mut Vec<Job>,
    /// Membership RPCs, which the event loop also passes on.
    pub questions: &'a mut Vec<(Job, Box<[u8]>)>,
    /// The epoch fence: requests that were routed by an older epoch are refused.
    pub door: u64,
    /// True if the node is shutting down. This core then refuses new requests from peers, which store hints instead.
    pub refuses: bool,
}

/// An inbound link, owned by the core that serves it.
pub(crate) struct Served {
    token: Token,
    guest: Guest,
    /// True if the peer has proven that it knows the cluster secret, or if there is none.
    proven: bool,
    /// True once the peer has reported whether it still has rows to send to this node. Until then its reads are
    /// refused, because a key that is absent here may exist elsewhere.
    told: bool,
    stage: Stage,
    /// Whether the socket is polled for reading, and for writing.
    interest: (bool, bool),
    /// The maximum number of bytes of replies that the peer may leave unread.
    unsent_bytes_max: usize,
    /// When the last complete frame arrived.
    pub heard: Instant,
    /// The number of pings answered, up to [`PONGS_TO_RETURN_FLAPPING`].
    pongs: u8,
    /// The peer's epoch watermark: the oldest epoch by which its further requests may have been routed, and the latest
    /// epoch that it knows.
    pub epochs: (u64, u64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Serving,
    /// The graceful-close frame is the last one in the output buffer. Input is read and discarded, because closing with
    /// unread bytes would reset the connection, and that frame could be lost.
    Leaving,
    /// The graceful-close frame has been sent, and the peer is expected to disconnect.
    Left,
}

/// Writes the reply to one request.
pub(super) struct Answers<'a> {
    /// Identifies the request if its reply has to wait.
    pub job: Job,
    /// The name of the requesting member.
    pub name: &'a str,
    out: &'a mut Vec<u8>,
    is_old: bool,
}

impl Answers<'_> {
    /// Appends the reply. A peer that would misread row metadata gets a refusal instead of a message that has any.
    pub(super) fn give(&mut self, message: &Message<'_>) {
        let refused = Message::Refused {
            why: Why::Unreadable,
        };
        let is_misread = self.is_old && message.has_fields();
        frame::put(
            self.out,
            self.job.id,
            if is_misread { &refused } else { message },
        );
    }
}

/// Why a link has ended.
#[derive(Debug)]
pub(crate) enum Ended {
    /// The member has stopped or was lost. This is not logged here, because this node's outbound links report it.
    Gone,
    /// The peer violated the protocol. The text is for the log.
    Fault(String),
}

impl Served {
    /// `room` is the node's memory budget for requests, in bytes.
    pub(crate) fn new(
        token: Token,
        guest: Guest,
        secret: Option<&Secret>,
        now: Instant,
        room: u64,
    ) -> Served {
        Served {
            token,
            proven: secret.is_none(),
            told: false,
            stage: Stage::Serving,
            guest,
            interest: (true, false),
            unsent_bytes_max: PEER_UNSENT_BYTES_MAX.min(room as usize / 8),
            heard: now,
            pongs: 0,
            epochs: (0, 0),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.guest.name
    }

    /// True for a member's link, and false for a connection that carries a membership RPC.
    pub(crate) fn is_link(&self) -> bool {
        !self.guest.is_call
    }

    /// Returns the peer's core for this link once the peer has received enough pongs to regard this node as up. This
    /// node cannot know how often the peer has seen it go down, so it assumes the worst case. The inner `None` means
    /// that the peer does not name its core.
    pub(crate) fn user(&self) -> Option<Option<u16>> {
        (self.pongs >= PONGS_TO_RETURN_FLAPPING).then_some(self.guest.core)
    }

    /// Processes the bytes that arrived with the upgrade request, and sends the output that is ready.
    pub(crate) fn begin(&mut self, context: &mut Context<'_>) -> Result<(), Ended> {
        self.take_in(context, &[])?;
        self.push_out(context.net)
    }

    /// Handles a readiness event of the socket. `buffer` is the core's read buffer.
    pub(crate) fn on_ready(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
        readable: bool,
    ) -> Result<(), Ended> {
        if readable && self.interest.0 {
            match context.net.read(self.token, buffer) {
                Ok(0) => return Err(Ended::Gone),
                Ok(_) if self.stage != Stage::Serving => {}
                Ok(count) => self.take_in(context, &buffer[..count])?,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => return Err(Ended::Gone),
            }
        }
        self.push_out(context.net)
    }

    /// Appends a reply that had to wait. `Served::push_out` sends it.
    pub(crate) fn answer(&mut self, id: u64, message: &Message<'_>) {
        if self.stage == Stage::Serving {
            self.answers(id).give(message);
        }
    }

    /// Closes the link gracefully: tells the peer, once, that this core has answered all requests that it started and
    /// will start no more.
    pub(crate) fn take_leave(&mut self, net: &mut Net) -> Result<(), Ended> {
        if !(self.is_link() && self.proven) {
            return Err(Ended::Gone);
        }
        if self.stage == Stage::Serving {
            self.answer(frame::FAREWELL.id, &frame::FAREWELL.message);
            self.stage = Stage::Leaving;
        }
        self.push_out(net)
    }

    fn answers(&mut self, id: u64) -> Answers<'_> {
        Answers {
            job: Job {
                token: self.token,
                id,
            },
            name: &self.guest.name,
            out: self.guest.unsent.end(),
            is_old: self.guest.is_old,
        }
    }

    /// Sends the buffered output. Stops reading requests while the peer is slow to read its replies.
    pub(crate) fn push_out(&mut self, net: &mut Net) -> Result<(), Ended> {
        let out = &mut self.guest.unsent;
        out.send(net, self.token).map_err(|_| Ended::Gone)?;
        if self.stage == Stage::Leaving && out.is_empty() {
            self.stage = Stage::Left;
            net.shutdown_write(self.token);
        }
        let interest = (out.len() < self.unsent_bytes_max, !out.is_empty());
        if interest != self.interest {
            self.interest = interest;
            net.set_interest(self.token, interest.0, interest.1)
                .map_err(|_| Ended::Gone)?;
        }
        Ok(())
    }

    fn take_in(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Result<(), Ended> {
        let mut input = std::mem::take(&mut self.guest.input);
        frame::offer(&mut input, bytes, |bytes| self.take_frames(context, bytes))?;
        self.guest.input = input;
        Ok(())
    }

    /// Serves the complete frames at the start of `bytes`, and returns their total length.
    fn take_frames(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Result<usize, Ended> {
        let broken = |broken| Ended::Fault(format!("it sent an invalid frame: {broken:?}"));
        let mut used = 0;
        loop {
            let next = match self.proven {
                true => frame::next(&bytes[used..]),
                false => frame::next_unproven(&bytes[used..]),
            };
            let Some((frame, count)) = next.map_err(broken)? else {
                return Ok(used);
            };
            used += count;
            self.heard = context.shards.rt.now();
            self.serve(context, frame.id, frame.message)?;
        }
    }

    fn serve(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        message: Message<'_>,
    ) -> Result<(), Ended> {
        if let Message::Proof { mac } = &message {
            let secret = context
                .members
                .config
                .secret_for(context.net.binding(self.token));
            let known =
                secret.is_some_and(|secret| secret.verify(Role::Dialler, &self.guest.ends, mac));
            self.proven = known;
        }
        if !self.proven {
            let why = "it does not know the cluster secret".to_owned();
            return Err(Ended::Fault(why));
        }
        if message.is_answer() {
            return Err(Ended::Fault("it sent a response instead of a request".to_owned()));
        }
        if let Err(why) = self.carry_out(context, id, message) {
            self.answer(id, &Message::Refused { why });
        }
        Ok(())
    }

    fn pong(&mut self, context: &Context<'_>, id: u64) {
        let members = context.members;
        if let Some(beat) = members.peers.pulse.beat {
            self.answer(frame::UNASKED, &Message::Epochs(Epochs::Beat(beat)));
        }
        self.answer(id, &members.pong(&self.guest.name, context.shards.wall_ms));
        self.pongs = PONGS_TO_RETURN_FLAPPING.min(self.pongs + 1);
    }

    fn carry_out(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        message: Message<'_>,
    ) -> Result<(), Why> {
        match message {
            Message::Epochs(Epochs::Mark { oldest, newest }) => {
                self.epochs = (oldest, newest);
                return Ok(());
            }
            Message::Epochs(Epochs::Ask(question)) if self.guest.is_call => {
                context.questions.push((
                    Job {
                        token: self.token,
                        id,
                    },
                    question.into(),
                ));
                return Ok(());
            }
            Message::Proof { .. } => return Ok(()),
            _ if self.guest.is_call => return Err(Why::Unsupported),
            // These pass the epoch fence. In particular, this node routes a forwarded compare-and-set by its own epoch.
            Message::Ping
            | Message::Observe(Observe::Tell)
            | Message::Order(Order::Decide { .. }) => {}
            _ if self.epochs.0 < context.door => return Err(Why::Outdated),
            _ => {}
        }
        let (reads, wants_values) = match message {
            Message::Read { digest_only, .. } | Message::Order(Order::Look { digest_only, .. }) => {
                (true, !digest_only)
            }
            Message::Scan(_) | Message::Order(Order::Promise { .. }) => (true, true),
            Message::Observe(Observe::Follow(_)) => (true, true),
            _ => (false, false),
        };
        // One read of the socket may hold a thousand requests for a value of 8 MiB.
        if wants_values && self.guest.unsent.len() >= self.unsent_bytes_max {
            return Err(Why::Busy);
        }
        self.told = self.told || context.members.may_answer(&self.guest.name);
        if let Message::Ping = message {
            self.pong(context, id);
            return Ok(());
        }
        let (told, to) = (self.told, &mut self.answers(id));
        match message {
            _ if reads && !told => Err(Why::Partial),
            _ if context.refuses => Err(Why::Closed),
            Message::Write { rows } => context.write(to.job, &rows, Heed::Nothing),
            Message::Read { key, digest_only } => context.read(to, key, digest_only, Heed::Nothing),
            Message::Scan(scan) => context.scan(to.job, scan),
            Message::Compare(compare) => context.compare(to.job, compare),
            Message::Observe(Observe::Follow(follow)) => context.follow(to.job, follow),
            Message::Observe(Observe::Tell) => {
                context.inquiries.push(to.job);
                Ok(())
            }
            Message::Order(order) => context.order(to, order, told),
            _ => Err(Why::Unsupported),
        }
    }
}
