//! Checks the identity of each member's data directory. The identities are stored in `MEMBERS`.
//!
//! Each handshake carries the identity of the peer, which is checked against the one that is known for its name:
//!
//! - The same identity is accepted.
//! - The identity of a member that was never met is accepted. Core 0 passes it to the other cores and writes the file.
//! - Any other identity is rejected. The member counts as down, and `/health` reports a mismatch.
//!
//! A member whose disk was wiped, or that was started on the wrong directory, has the name and settings of a member but
//! not its data. If it counted as a replica, it would answer reads as if it had every write, and the rows that it lacks
//! would be lost when other replicas fail. It is therefore rejected until an operator accepts it as the old member's
//! replacement, by starting each node that knows the old one with `-accept-member name`. Such a start first records on
//! disk that the new member lacks everything that this node has (`node::event_loop::start`), and hinted handoff then
//! sends those rows.
//!
//! An identity is learned only on outbound links. A connecting node proves only later that it knows the secret, so
//! anybody could otherwise connect under a member's name and lock the real member out.
//!
//! Only core 0 writes the file. No two members may have the same identity. The names of former members stay in the file
//! without their identities, because a directory that has missed deletions in the meantime would bring deleted keys
//! back. Such a name is accepted again only with a directory that has remained a member under another name.
//!
//! From epoch 1 on, the identities in the epoch are used instead.

use std::collections::BTreeSet;

use super::Membership;
use crate::cluster::change::START_EMPTY;
use crate::cluster::epoch::format_node_id;
use crate::data_dir::members_file::FILE;
use crate::data_dir::members_file::identities::Identities;
use crate::node::messages::mesh::{Msg, MsgKind, broadcast};
use crate::node::peer::link::cause::{Cause, Reason};
use crate::node::peer::link::peers::Peers;
use crate::rt::mesh::Port;

/// What one core knows about the data directories of the other members.
#[derive(Default)]
pub(crate) struct KnownMembers {
    /// The data directory identities of the members that this node has met.
    pub identities: Identities,
    /// The names of the members whose data directories were accepted as replacements for earlier ones.
    pub replaced: BTreeSet<String>,
    /// True while the settings have other names for some members, and not all of those have shown a known directory.
    /// No other directory is accepted meanwhile.
    pub(super) are_moving: bool,
    /// The names and identities of newly met members. [`Membership::publish_identities`] drains this list.
    newly_met: Vec<(String, u128)>,
}

impl KnownMembers {
    /// Records the identity that a member has reported on an outbound link. It must have been validated.
    pub(super) fn meet(&mut self, name: &str, node: u128) {
        if self.identities.learn(name, node) {
            self.newly_met.push((name.to_owned(), node));
        }
    }

    /// Checks whether the member called `name` may have the identity `node` and be in `epoch`. An epoch that is older
    /// than one that the member is known to have stored reveals a rolled-back directory.
    pub(super) fn validate(&self, peers: &Peers, name: &str, node: u128, epoch: u64) -> Result<(), Reason> {
        let me = peers.config.own_name();
        match peers.member_table.epoch.member(name) {
            Some(member) if !member.matches_directory(&format_node_id(node)) => Err(Cause::OtherDirectory.with_text(format!(
                "{name} has a new or another data directory, {node:032x}; it is a member with {}; mend its -dir, or \
                 take an empty one in with kvstore cluster replace {name}",
                member.node
            ))),
            Some(member) if epoch < member.had => Err(Cause::OldDirectory.with_text(format!(
                "{name} is in epoch {epoch} and has been in {}: it runs on an old copy of its data directory; \
                 {START_EMPTY}, then kvstore cluster replace {name}",
                member.had
            ))),
            Some(member) if !member.node.is_empty() => Ok(()),
            None if peers.member_table.epoch.number > 0 => Ok(()),
            _ if self.are_moving && !self.identities.iter().any(|(_, known)| known == node) => Err(format!(
                "{name} has the data directory {node:032x}, which {me} knows for no member; -peers can only move \
                 members with their directories, so correct its -dir, or go back to the earlier -peers and use \
                 kvstore cluster add or replace"
            ).into()),
            _ => {
                let validated = self.identities.validate(&peers.config.topology, me, name, node);
                validated.map_err(|text| Reason { cause: self.cause_of_rejecting(name), text })
            }
        }
    }

    /// Returns why [`Identities::validate`] has rejected a member with this name.
    fn cause_of_rejecting(&self, name: &str) -> Option<Cause> {
        if self.identities.is_member(name) {
            Some(Cause::OtherDirectory)
        } else if self.identities.is_retired(name) {
            None
        } else {
            Some(Cause::SharedDirectory)
        }
    }
}

impl Membership {
    /// On core 0, sends the identities of newly met members to the other cores, and writes `MEMBERS` if it has changed.
    pub(crate) fn publish_identities(&mut self, peers: &Peers, port: &mut Port<Msg>) {
        let newly_met = std::mem::take(&mut self.known_members.newly_met);
        if self.rt.core() != 0 {
            return;
        }
        let changed = std::mem::take(&mut self.members_file_changed);
        if changed || !newly_met.is_empty() {
            self.members_file.schedule_write(self.rt.now());
        }
        for (name, node) in newly_met {
            broadcast(&self.rt, port, || MsgKind::MemberIdentity(name.clone(), node));
        }
        let written = self.write_members_file_if_due(peers);
        let has_ended = written.is_err() || self.members_file.is_idle() && self.members_file.is_unscheduled();
        self.serving.is_stored_as_awaiting &= self.bootstrap.awaits_all() || !has_ended;
        if let Err(why) = written {
            let line = format!("{why}; members just met may be forgotten");
            self.logger.warn_once_a_minute(FILE, &line);
        }
    }

    /// Records the identity of a member that core 0 has met.
    pub(crate) fn on_member_met(&mut self, name: &str, node: u128) {
        self.known_members.identities.learn(name, node);
    }
}
