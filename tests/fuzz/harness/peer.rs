//! The frames, messages and handshake between nodes.

use std::hint::black_box;
use std::slice::Chunks;

use super::{Case, assert_split_independent, prepend};
use crate::base::hash::partitioner::Partitioner;
use crate::http::fields;
use crate::wire::epochs::Generation;
use crate::wire::hello::{self, Hello, HelloRequest, HelloResponse, PROTOCOL_VERSION, Purpose};
use crate::wire::proof::{HandshakeContext, Role, Secret};
use crate::wire::protocol::frame::{self, FRAME_HEAD_BYTES, Frame, FrameError};
use crate::wire::protocol::{Message, samples};

pub(super) const FRAMES: Case = Case::new(frame_seeds, frames);
/// The kind and the body of one message, without a frame.
pub(super) const MESSAGE: Case = Case::new(message_seeds, message);
/// The header fields of a request or of its response.
pub(super) const HANDSHAKE: Case = Case::new(handshake_seeds, handshake);

const MINE: Hello<'_> = Hello {
    from: "a:1",
    to: "b:1",
    node: 1,
    core: 0,
    topology: 7,
    fields: "members=a:1,b:1;zones=,;n=2;vnodes=10",
    nonce: 3,
    secret: true,
    protocol_version: PROTOCOL_VERSION,
    epoch: 5,
    seen_generation: None,
    purged_ms: 9,
    partitioner: Partitioner::UNGROUPED,
};

fn secret() -> Secret {
    Secret::new(&[1; 32]).expect("it is long enough")
}

fn frame_seeds() -> Vec<Vec<u8>> {
    let encode = |messages: &[Message<'_>]| {
        let mut out = vec![5];
        messages.iter().for_each(|message| frame::put(&mut out, 1, message));
        out
    };
    samples::all().chunks(3).map(encode).collect()
}

fn frames(input: &[u8]) {
    let mut input = input.to_vec();
    repair_checksums(input.get_mut(1..).unwrap_or_default());
    assert_split_independent(&input, reencode_frames);
}

/// Corrects the checksum of each frame with an odd id.
fn repair_checksums(mut stream: &mut [u8]) {
    while let Some((head, rest)) = stream.split_first_chunk_mut::<FRAME_HEAD_BYTES>() {
        let length = u32::from_le_bytes([head[4], head[5], head[6], head[7]]);
        let Some((body, rest)) = rest.split_at_mut_checked(length as usize) else {
            return;
        };
        if head[8] % 2 == 1 {
            let crc = crc32fast::hash(&[&head[..16], body].concat());
            head[16..].copy_from_slice(&crc.to_le_bytes());
        }
        stream = rest;
    }
}

fn reencode_frames(mut pieces: Chunks<'_, u8>) -> (Vec<u8>, Result<(), FrameError>) {
    let mut buffered = Vec::new();
    let mut out = Vec::new();
    let end = pieces.try_for_each(|piece| {
        frame::offer(&mut buffered, piece, |bytes| {
            let mut used = 0;
            while let Some((frame, length)) = frame::next(&bytes[used..])? {
                frame::put(&mut out, frame.id, &frame.message);
                used += length;
            }
            Ok(used)
        })
    });
    (out, end)
}

fn message_seeds() -> Vec<Vec<u8>> {
    let encode = |message: Message<'_>| {
        let mut body = Vec::new();
        message.put_body(&mut body);
        prepend(message.kind(), body)
    };
    samples::all().into_iter().chain(samples::without_golden_bytes()).map(encode).collect()
}

fn message(input: &[u8]) {
    if let [kind, body @ ..] = input
        && let Ok(message) = Message::read(*kind, body)
    {
        let rows = match &message {
            Message::Write { rows } => rows.to_vec(),
            Message::Page { rows, .. } => rows.iter().collect(),
            _ => Vec::new(),
        };
        for row in rows {
            black_box(row.entry.metadata());
        }
        let mut out = Vec::new();
        frame::put(&mut out, 1, &message);
        assert_eq!(frame::next(&out), Ok(Some((Frame { id: 1, message }, out.len()))));
    }
}

fn without_first_line(head: &[u8]) -> &[u8] {
    &head[memchr::memchr(b'\n', head).expect("a head has lines") + 1..]
}

fn handshake_seeds() -> Vec<Vec<u8>> {
    let seen_generation = Some(Generation::first(1));
    let partitioner = ";".parse().expect("it is a separator");
    let hello = Hello { from: MINE.to, to: MINE.from, node: 2, seen_generation, partitioner, ..MINE };
    let proof = Some(secret().prove(Role::Answerer, &HandshakeContext::of(&MINE, &hello)));
    let heads = [
        HelloRequest { hello, purpose: Purpose::Link { initiator_core: 1 } }.head("a:1"),
        HelloRequest { hello, purpose: Purpose::Rpc }.head("a:1"),
        HelloResponse { hello, cores: 2, shards: 2, proof }.head(),
    ];
    heads.iter().map(|head| without_first_line(head).to_vec()).collect()
}

fn handshake(input: &[u8]) {
    let pairs = fields::pairs(input);
    let pairs = || pairs.iter().copied();
    if let Ok(request) = HelloRequest::read(pairs()) {
        black_box(hello::check_compatible(&MINE, &request.hello).err().map(|error| error.to_string()));
        let head = request.head("a:1");
        assert_eq!(HelloRequest::read(fields::pairs(without_first_line(&head))), Ok(request));
    }
    if let Ok(response) = HelloResponse::read(pairs())
        && response.accept(&MINE, Some(&secret())).is_ok()
    {
        // Only the seed has a valid proof, and it covers these fields.
        assert_eq!((response.hello.node, response.hello.nonce), (2, MINE.nonce));
    }
}
