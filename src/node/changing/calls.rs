//! The client side of the membership RPC. Each RPC has its own connection, which carries the usual handshake between
//! nodes, one request frame and one response frame, and is then closed.
//!
//! Links connect only members that agree on the membership. An RPC requires only the cluster secret, so it can also
//! reach a node that waits to join, was removed or has a new disk, and a member that is several epochs ahead.

use std::io;
use std::time::Duration;

use super::errand::Call;
use crate::base::limits::{HEAD_BYTES_MAX, QUESTION_BYTES_MAX};
use crate::base::time::Instant;
use crate::cluster::change::EARLIER_VERSION;
use crate::http::client::{Answers, Got};
use crate::http::fields;
use crate::http::request::Method;
use crate::http::status::Status;
use crate::node::outgoing::Outgoing;
use crate::node::peer::links::said_no;
use crate::node::peer::peers::Peers;
use crate::rt::net::{Net, Token};
use crate::wire::epochs::{Epochs, put_call};
use crate::wire::frame;
use crate::wire::hello::{Answer, SPEAKS_CURRENT, put_speaks, speaks};
use crate::wire::message::Message;

/// The time limit for a whole RPC, which includes a write to the other node's disk.
const PATIENCE: Duration = Duration::from_secs(3);

/// The open membership RPCs of a core.
#[derive(Default)]
pub(super) struct Calls(Vec<Open>);

/// The state of one open RPC.
struct Open {
    call: Call,
    until: Instant,
    /// The number of addresses of the node that have failed.
    tried: usize,
    /// The socket, or `None` while the node's address is not known.
    token: Option<Token>,
    /// The nonce of the handshake, or `None` once the handshake is complete.
    nonce: Option<u64>,
    out: Outgoing,
    input: Vec<u8>,
}

/// The result of one step of an RPC: the response, an error, or `Ok(None)` if the RPC is still in progress.
type Outcome = Result<Option<Vec<u8>>, String>;

impl Calls {
    pub(super) fn is_idle(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn begin(&mut self, net: &mut Net, peers: &Peers, call: Call) {
        let until = peers.rt.now() + PATIENCE;
        self.0.push(Open {
            call,
            until,
            tried: 0,
            token: None,
            nonce: None,
            out: Outgoing::default(),
            input: Vec::new(),
        });
        self.look(net, peers);
    }

    /// Connects the RPCs whose addresses have been resolved, and fails those that have timed out.
    pub(super) fn look(&mut self, net: &mut Net, peers: &Peers) {
        let now = peers.rt.now();
        self.0.retain_mut(|open| {
            let outcome = match (open.token, open.until <= now) {
                (Some(_), false) => Ok(None),
                (Some(_), true) => Err("it does not answer".to_owned()),
                (None, false) => open
                    .dial(net, peers)
                    .map(|()| None)
                    .map_err(|error| error.to_string()),
                (None, true) => Err("its name has no address".to_owned()),
            };
            open.goes_on(net, outcome)
        });
    }

    /// Handles readiness of a socket. Returns false if the socket does not belong to an RPC.
    pub(super) fn on_ready(
        &mut self,
        net: &mut Net,
        peers: &Peers,
        token: Token,
        buffer: &mut [u8],
    ) -> bool {
        let Some(at) = self.0.iter().position(|open| open.token == Some(token)) else {
            return false;
        };
        let open = &mut self.0[at];
        let outcome = open
            .exchange(net, peers, token, buffer)
            .unwrap_or_else(|error| open.fail(net, peers, &error));
        if !open.goes_on(net, outcome) {
            self.0.swap_remove(at);
        }
        true
    }
}

impl Open {
    /// If `outcome` is final, closes the socket and delivers the result. Returns true if the RPC is still in progress.
    fn goes_on(&mut self, net: &mut Net, outcome: Outcome) -> bool {
        let Some(outcome) = outcome.transpose() else {
            return true;
        };
        self.token
            .take()
            .into_iter()
            .for_each(|token| net.close(token));
        self.call.answer.set(outcome);
        false
    }

    /// Connects and queues the handshake. It does nothing while the node's name is unresolved.
    fn dial(&mut self, net: &mut Net, peers: &Peers) -> io::Result<()> {
        let (name, book) = (&self.call.name, &peers.config.addresses);
        let Some(address) = book.nth(book.enter(name), self.tried) else {
            return Ok(());
        };
        let (token, nonce) = (net.dial(address, name)?, peers.rt.entropy());
        let mut head = peers
            .hello(name, 0, nonce)
            .request_head(&address.to_string());
        put_speaks(&mut head);
        put_call(&mut head);
        (self.token, self.nonce, self.out) = (Some(token), Some(nonce), Outgoing::new(head));
        net.set_interest(token, true, true)
    }

    /// Handles a socket error. During the handshake it tries the node's next address, if there is another. Otherwise
    /// the RPC fails.
    fn fail(&mut self, net: &mut Net, peers: &Peers, error: &io::Error) -> Outcome {
        let book = &peers.config.addresses;
        let at = book.enter(&self.call.name);
        book.doubt(at);
        self.tried += 1;
        if self.nonce.is_none() || book.nth(at, self.tried) == book.nth(at, 0) {
            return Err(error.to_string());
        }
        self.token
            .take()
            .into_iter()
            .for_each(|token| net.close(token));
        self.input.clear();
        self.dial(net, peers)
            .map(|()| None)
            .map_err(|error| error.to_string())
    }

    /// Writes the pending output, and processes what has been received.
    fn exchange(
        &mut self,
        net: &mut Net,
        peers: &Peers,
        token: Token,
        buffer: &mut [u8],
    ) -> io::Result<Outcome> {
        self.out.send(net, token)?;
        let outcome = match net.read(token, buffer) {
            Ok(0) => Err("it has closed the connection".to_owned()),
            Ok(_) if self.input.len() > 2 * QUESTION_BYTES_MAX => {
                Err("it speaks something else".to_owned())
            }
            Ok(count) => {
                self.input.extend_from_slice(&buffer[..count]);
                match self.nonce {
                    Some(nonce) => self.greeted(net, peers, token, nonce).map(|()| None),
                    None => self.answer(),
                }
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => return Err(error),
        };
        net.set_interest(token, true, !self.out.is_empty())?;
        Ok(outcome)
    }

    /// Processes the handshake response. Once that is complete and valid, queues the request.
    fn greeted(
        &mut self,
        net: &Net,
        peers: &Peers,
        token: Token,
        nonce: u64,
    ) -> Result<(), String> {
        let mut answers = Answers::new(HEAD_BYTES_MAX);
        let head = match answers.next(&self.input, Method::Get) {
            Got::Answer { answer, .. } => answer,
            Got::NeedMore { .. } => return Ok(()),
            Got::Interim { .. } | Got::Bad { .. } => {
                return Err("it speaks something else".to_owned());
            }
        };
        match head.status {
            101 => {}
            status if status == Status::NotFound.code() => {
                return Err("it runs alone: start it with -join".to_owned());
            }
            status => return Err(said_no(status, head.body)),
        }
        let pairs = fields::pairs(head.fields());
        if speaks(pairs.iter().copied()) < SPEAKS_CURRENT {
            return Err(EARLIER_VERSION.to_owned());
        }
        let answer =
            Answer::read(pairs).map_err(|bad| format!("bad answer to the handshake: {bad}"))?;
        let secret = peers.config.secret_for(net.binding(token));
        let proof = answer.accept(&peers.hello(&self.call.name, 0, nonce), secret.as_ref());
        if let Some(mac) = proof.map_err(|refusal| refusal.to_string())? {
            frame::put(self.out.end(), 0, &Message::Proof { mac });
        }
        frame::put(
            self.out.end(),
            0,
            &Message::Epochs(Epochs::Ask(&self.call.question)),
        );
        (self.nonce, self.input) = (None, Vec::new());
        Ok(())
    }

    /// Parses the response frame, if it has arrived in full.
    fn answer(&self) -> Outcome {
        match frame::next(&self.input).map(|next| next.map(|(frame, _)| frame.message)) {
            Ok(None) => Ok(None),
            Ok(Some(Message::Epochs(Epochs::Answer(json)))) => Ok(Some(json.to_vec())),
            Ok(Some(_)) => Err("it cannot answer now; its log says why".to_owned()),
            Err(broken) => Err(format!("it sent an invalid frame: {broken:?}")),
        }
    }
}
