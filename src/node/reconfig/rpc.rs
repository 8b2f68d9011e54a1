//! The client side of the membership RPC. Each RPC has its own connection, which carries the usual handshake between
//! nodes, one request frame and one response frame, and is then closed.
//!
//! Links connect only members that agree on the membership. An RPC requires only the cluster secret, so it can also
//! reach a node that waits to join, was removed or has a new disk, and a member that is several epochs ahead.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use crate::base::limits::{EPOCH_RPC_BYTES_MAX, HEAD_BYTES_MAX};
use crate::base::time::Instant;
use crate::cluster::change::ReportFailure;
use crate::cluster::formation::Role;
use crate::http::Method;
use crate::http::client::{ParsedResponse, ResponseParser};
use crate::http::fields;
use crate::http::server::status::Status;
use crate::node::peer::link::peers::Peers;
use crate::node::peer::link::state::describe_refusal;
use crate::node::shared::send_buffer::SendBuffer;
use crate::node::shared::task::Oneshot;
use crate::rt::net::{Net, Token};
use crate::wire::hello::{Hello, HelloRequest, HelloResponse, Purpose};
use crate::wire::protocol::Message;
use crate::wire::protocol::epochs::EpochMessage;
use crate::wire::protocol::frame;
use crate::wire::secrets::LinkProofs;

/// The time limit for a whole RPC, which includes a write to the other node's disk.
const RPC_TIMEOUT: Duration = Duration::from_secs(3);

/// A membership RPC to the node called `name`, which need not be a member.
pub(super) struct Rpc {
    pub name: String,
    /// The request, as JSON.
    pub request: Rc<[u8]>,
    /// Receives the response as JSON, or the reason why there is none.
    pub response: Oneshot<Result<Vec<u8>, ReportFailure>>,
}

/// The open membership RPCs of a core.
#[derive(Default)]
pub(super) struct OpenRpcs(Vec<OpenRpc>);

/// The state of one open RPC.
struct OpenRpc {
    rpc: Rpc,
    deadline: Instant,
    /// The number of addresses of the node that have failed.
    tried: usize,
    /// The socket, or `None` while the node's address is not known.
    token: Option<Token>,
    /// The nonce of the handshake, or `None` once the handshake is complete.
    nonce: Option<u64>,
    out: SendBuffer,
    input: Vec<u8>,
}

/// The result of one step of an RPC: the response, an error, or `Ok(None)` if the RPC is still in progress.
type Outcome = Result<Option<Vec<u8>>, ReportFailure>;

impl OpenRpcs {
    pub(super) fn is_idle(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn begin(&mut self, net: &mut Net, peers: &Peers, rpc: Rpc) {
        let deadline = peers.rt.now() + RPC_TIMEOUT;
        self.0.push(OpenRpc {
            rpc,
            deadline,
            tried: 0,
            token: None,
            nonce: None,
            out: SendBuffer::default(),
            input: Vec::new(),
        });
        self.poll(net, peers);
    }

    /// Connects the RPCs whose addresses have been resolved, and fails those that have timed out.
    pub(super) fn poll(&mut self, net: &mut Net, peers: &Peers) {
        let now = peers.rt.now();
        self.0.retain_mut(|open| {
            let outcome = match (open.token, open.deadline <= now) {
                (Some(_), false) => Ok(None),
                (Some(_), true) => Err(ReportFailure::other("it does not answer")),
                (None, false) => open.connect(net, peers).map(|()| None).map_err(ReportFailure::other),
                (None, true) => Err(ReportFailure::other("its name has no address")),
            };
            open.keep_or_finish(net, outcome)
        });
    }

    /// Handles readiness of a socket. Returns false if the socket does not belong to an RPC.
    pub(super) fn on_ready(&mut self, net: &mut Net, peers: &Peers, token: Token, buffer: &mut [u8]) -> bool {
        let Some(at) = self.0.iter().position(|open| open.token == Some(token)) else {
            return false;
        };
        let open = &mut self.0[at];
        let outcome =
            open.exchange(net, peers, token, buffer).unwrap_or_else(|error| open.on_socket_error(net, peers, &error));
        if !open.keep_or_finish(net, outcome) {
            self.0.swap_remove(at);
        }
        true
    }
}

impl OpenRpc {
    /// If `outcome` is final, closes the socket and delivers the result. Returns true if the RPC is still in progress.
    fn keep_or_finish(&mut self, net: &mut Net, outcome: Outcome) -> bool {
        let Some(outcome) = outcome.transpose() else {
            return true;
        };
        self.token.take().into_iter().for_each(|token| net.close(token));
        self.rpc.response.set(outcome);
        false
    }

    /// Connects and queues the handshake. It does nothing while the node's name is unresolved.
    fn connect(&mut self, net: &mut Net, peers: &Peers) -> io::Result<()> {
        let name = &self.rpc.name;
        let addresses = &peers.config.addresses;
        let Some(address) = addresses.nth(addresses.enter(name), self.tried) else {
            return Ok(());
        };
        let token = net.dial(address, name)?;
        let nonce = peers.rt.entropy();
        let hello = Hello { partitioner: peers.partitioner(), ..peers.hello(name, 0, nonce) };
        let head = HelloRequest { hello, purpose: Purpose::Rpc }.head(&address.to_string());
        self.token = Some(token);
        self.nonce = Some(nonce);
        self.out = SendBuffer::new(head);
        net.set_interest(token, true, true)
    }

    /// Handles a socket error. During the handshake it tries the node's next address, if there is another. Otherwise
    /// the RPC fails.
    fn on_socket_error(&mut self, net: &mut Net, peers: &Peers, error: &io::Error) -> Outcome {
        let addresses = &peers.config.addresses;
        let at = addresses.enter(&self.rpc.name);
        addresses.mark_stale(at);
        self.tried += 1;
        if self.nonce.is_none() || addresses.nth(at, self.tried) == addresses.nth(at, 0) {
            return Err(ReportFailure::other(error));
        }
        self.token.take().into_iter().for_each(|token| net.close(token));
        self.input.clear();
        self.connect(net, peers).map(|()| None).map_err(ReportFailure::other)
    }

    /// Writes the pending output, and processes what has been received.
    fn exchange(&mut self, net: &mut Net, peers: &Peers, token: Token, buffer: &mut [u8]) -> io::Result<Outcome> {
        self.out.send(net, token)?;
        let outcome = match net.read(token, buffer) {
            Ok(0) => Err(ReportFailure::other("it has closed the connection")),
            Ok(_) if self.input.len() > 2 * EPOCH_RPC_BYTES_MAX => {
                Err(ReportFailure::other("it speaks something else"))
            }
            Ok(count) => {
                self.input.extend_from_slice(&buffer[..count]);
                match self.nonce {
                    Some(nonce) => self.on_handshake_response(net, peers, token, nonce).map(|()| None),
                    None => self.parse_response(),
                }
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => return Err(error),
        };
        net.set_interest(token, true, !self.out.is_empty())?;
        Ok(outcome)
    }

    /// Processes the handshake response. Once that is complete and valid, queues the request.
    fn on_handshake_response(
        &mut self,
        net: &Net,
        peers: &Peers,
        token: Token,
        nonce: u64,
    ) -> Result<(), ReportFailure> {
        let mut answers = ResponseParser::new(HEAD_BYTES_MAX);
        let head = match answers.next(&self.input, Method::Get) {
            ParsedResponse::Answer { answer, .. } => answer,
            ParsedResponse::NeedMore { .. } => return Ok(()),
            ParsedResponse::Interim { .. } | ParsedResponse::Bad { .. } => {
                return Err(ReportFailure::other("it speaks something else"));
            }
        };
        match head.status {
            101 => {}
            status if status == Status::NotFound.code() => {
                return Err(ReportFailure::other("it runs alone: start it with -peers or -join"));
            }
            status => return Err(ReportFailure::Other(describe_refusal(status, head.body))),
        }
        let answer = HelloResponse::read(fields::pairs(head.fields()))
            .map_err(|bad| ReportFailure::Other(format!("bad answer to the handshake: {bad}")))?;
        answer.hello.check_version().map_err(ReportFailure::TooOld)?;
        peers.check_knows_receipts(&answer.hello).map_err(ReportFailure::TooOld)?;
        let (own, theirs) = (peers.partitioner(), answer.hello.partitioner);
        // A waiting node only asks to be added. The separators are compared when the member calls back.
        if own != theirs && peers.member_table.role != Role::Waiting {
            return Err(ReportFailure::Other(format!("it has {theirs}, and this cluster has {own}")));
        }
        let secrets = peers.secrets_for(net.binding(token));
        let proofs = LinkProofs::of_response(&answer, &peers.hello(&self.rpc.name, 0, nonce), secrets.as_ref());
        if let Some(proofs) = proofs.map_err(ReportFailure::other)? {
            frame::put(self.out.tail(), 0, &Message::Proof { mac: proofs.sent });
        }
        frame::put(self.out.tail(), 0, &Message::Epoch(EpochMessage::RpcRequest(&self.rpc.request)));
        self.nonce = None;
        self.input = Vec::new();
        Ok(())
    }

    /// Parses the response frame, if it has arrived in full.
    fn parse_response(&self) -> Outcome {
        match frame::next(&self.input).map(|next| next.map(|(frame, _)| frame.message)) {
            Ok(None) => Ok(None),
            Ok(Some(Message::Epoch(EpochMessage::RpcResponse(json)))) => Ok(Some(json.to_vec())),
            Ok(Some(_)) => Err(ReportFailure::other("it cannot answer now; its log says why")),
            Err(broken) => Err(ReportFailure::Other(format!("it sent an invalid frame: {broken:?}"))),
        }
    }
}
