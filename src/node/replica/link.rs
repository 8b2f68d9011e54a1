//! A link that another member has dialled: its requests come in, the answers of this node go out.
//!
//! ```text
//!  HTTP connection ─ GET /internal/peer ─▶ greet ─▶ 101 ─ handed over ─▶ Served on the core it asked for
//!                                             └─▶ 4xx and the reason, when the two do not belong together
//!  frames ─▶ requests ─▶ answered at once into `out`, or by `Asker::Peer` when the store has answered
//! ```
//!
//! With a cluster secret, nothing is served before the dialler has proven that it knows it. An invalid frame ends the
//! link: requests in flight on it have an unknown outcome, as after any broken connection.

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

/// What a link may use while the loop serves it.
pub(crate) struct Context<'a> {
    pub net: &'a mut Net,
    pub shards: &'a mut Shards,
    pub members: &'a Membership,
    /// Conditional writes that members have passed on; the loop gives them to the router.
    pub motions: &'a mut Vec<(Job, Motion)>,
    /// The same for their questions about how this node is.
    pub inquiries: &'a mut Vec<Job>,
    /// And for the questions of calls.
    pub questions: &'a mut Vec<(Job, Box<[u8]>)>,
    /// Requests that were planned before this epoch are refused.
    pub door: u64,
    /// The node is stopping, and this core begins nothing more for other members: they keep hints instead.
    pub refuses: bool,
}

/// One link, owned by the core it was handed to.
pub(crate) struct Served {
    token: Token,
    guest: Guest,
    /// The dialler knows the secret, or there is none.
    proven: bool,
    /// It has said whether it owes this node anything. Until then its reads are refused, because a key that is absent
    /// here may exist elsewhere.
    told: bool,
    stage: Stage,
    interest: (bool, bool),
    /// Bytes of answers that the member may leave unread.
    unsent_bytes_max: usize,
    /// When the last whole frame came.
    pub heard: Instant,
    /// Pings answered, up to [`PONGS_TO_RETURN_FLAPPING`].
    pongs: u8,
    /// The oldest epoch in which what follows may have been planned, and the latest that the member knows.
    pub epochs: (u64, u64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Serving,
    /// The farewell is the last of what waits to be sent. What comes is read and dropped: to close with bytes unread
    /// would reset the connection, and the farewell could be lost.
    Leaving,
    /// It is sent, and the member is to hang up.
    Left,
}

/// Where the answer to one request goes.
pub(super) struct Answers<'a> {
    /// Who gets it if it has to be waited for.
    pub job: Job,
    /// Of the member that asks.
    pub name: &'a str,
    out: &'a mut Vec<u8>,
    is_old: bool,
}

impl Answers<'_> {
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
    /// The member has stopped or was lost. Not logged here: the links that this node dials report it.
    Gone,
    /// The other end did something that no member does; the text is for the log.
    Fault(String),
}

impl Served {
    /// `room`: bytes that all requests of the node may hold.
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

    /// Whether it is a member's link, and no call.
    pub(crate) fn is_link(&self) -> bool {
        !self.guest.is_call
    }

    /// The core of the member that uses this link, once it has been answered often enough to count this node as up.
    /// This node cannot know how often it has been down there, so it reckons with the worst.
    pub(crate) fn user(&self) -> Option<Option<u16>> {
        (self.pongs >= PONGS_TO_RETURN_FLAPPING).then_some(self.guest.core)
    }

    /// Handles what came with the request, and sends what is ready.
    pub(crate) fn begin(&mut self, context: &mut Context<'_>) -> Result<(), Ended> {
        self.take_in(context, &[])?;
        self.push_out(context.net)
    }

    /// The socket is ready. `buffer`: the core's read buffer.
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

    /// Adds an answer that had to be waited for; `push_out` sends it.
    pub(crate) fn answer(&mut self, id: u64, message: &Message<'_>) {
        if self.stage == Stage::Serving {
            self.answers(id).give(message);
        }
    }

    /// Tells the member, once, that this core has answered all that it has begun, and begins nothing more.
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

    /// Sends what is ready. Stops reading requests while the peer is slow to take its answers.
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

    /// Serves the whole frames at the front of `bytes`; returns their length.
    fn take_frames(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Result<usize, Ended> {
        let broken = |broken| Ended::Fault(format!("it sends no frames: {broken:?}"));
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
            return Err(Ended::Fault("it answers what nobody asked".to_owned()));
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
            // This node plans what it is asked to decide.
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
