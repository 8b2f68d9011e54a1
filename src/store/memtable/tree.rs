//! Pure. The B+ tree that keeps the slots of a memtable in key order.
//!
//! A node holds no keys. It has their common prefix once, and of each key the *head*: the next eight bytes, as an
//! integer. A search thus seldom reads a key from the arena, even if the keys begin alike.
//!
//! Nodes are never merged, because keys are seldom removed and a memtable is short-lived. A leaf may be empty.

use std::cmp::Ordering;
use std::ops::Bound;

use super::chunked::ChunkedVec;
use super::slots::{SlotId, Slots};
use crate::base::prefetch::{prefetch, prefetch_value};
use crate::base::scan::Direction;
use crate::store::format::block::common_prefix;
use crate::store::key_order::key_head;

/// A node is split when it reaches this number of keys.
const NODE_KEYS: usize = 64;
/// If keys have more in common than this, their heads may be equal, and the keys themselves are compared.
const PREFIX_BYTES_MAX: usize = 96;

type NodeId = u32;

pub(super) struct Tree {
    nodes: ChunkedVec<Node>,
    root: NodeId,
    /// The leaf of the last insert. If keys arrive in order, the next one belongs there too.
    recent: NodeId,
    len: u64,
}

struct Node {
    len: usize,
    prefix_len: usize,
    prefix: [u8; PREFIX_BYTES_MAX],
    heads: [u64; NODE_KEYS],
    slots: [SlotId; NODE_KEYS],
    /// A leaf has no children. In an inner node, key `i` is the inclusive lower bound of child `i + 1`.
    children: Vec<NodeId>,
    /// The neighbours on the same level.
    previous: Option<NodeId>,
    next: Option<NodeId>,
}

/// The place before key `at` of a leaf, or the leaf's end. It is valid until the tree is changed.
#[derive(Clone, Copy)]
pub(super) struct Position {
    leaf: NodeId,
    at: usize,
}

impl Tree {
    pub(super) fn new() -> Tree {
        let mut nodes = ChunkedVec::default();
        let root = nodes.push(Node::EMPTY);
        Tree { nodes, root, recent: root, len: 0 }
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Returns the position at which `key` is or belongs, and its slot if it has one.
    pub(super) fn search(&self, key: &[u8], slots: &Slots) -> (Position, Option<SlotId>) {
        let mut id = self.root;
        let mut node = &self.nodes[id];
        while !node.is_leaf() {
            id = node.children[node.child_position(key, slots)];
            node = &self.nodes[id];
            // A binary search would wait for one cache line after the other.
            prefetch_value(node);
        }
        match node.search(key, slots) {
            Ok(at) => (Position { leaf: id, at }, Some(node.slots[at])),
            Err(at) => (Position { leaf: id, at }, None),
        }
    }

    /// Like [`Tree::search`], but tries the leaf of the last insert first.
    #[inline]
    pub(super) fn search_for_insert(&self, key: &[u8], slots: &Slots) -> (Position, Option<SlotId>) {
        let leaf = &self.nodes[self.recent];
        // Beyond the keys of a leaf, only its parent knows where the neighbour begins.
        if let Err(at @ 1..) = leaf.search(key, slots)
            && (at < leaf.len || leaf.next.is_none())
        {
            return (Position { leaf: self.recent, at }, None);
        }
        self.search(key, slots)
    }

    /// Inserts a slot at the position where a search has missed its key.
    pub(super) fn insert(&mut self, position: Position, slot: SlotId, slots: &Slots) {
        self.len += 1;
        self.recent = position.leaf;
        let leaf = &mut self.nodes[position.leaf];
        leaf.insert(position.at, slot, slots);
        if leaf.len == NODE_KEYS
            && let Some((separator, right)) = self.split_full_nodes(self.root, slots.key(slot), slots)
        {
            let mut root = Node { children: vec![self.root, right], ..Node::EMPTY };
            root.insert(0, separator, slots);
            self.root = self.nodes.push(root);
        }
    }

    /// Removes the key that a search has found at `position`.
    pub(super) fn remove(&mut self, Position { leaf, at }: Position) {
        let leaf = &mut self.nodes[leaf];
        debug_assert!(leaf.is_leaf() && at < leaf.len, "the tree has not changed since the search");
        leaf.heads.copy_within(at + 1..leaf.len, at);
        leaf.slots.copy_within(at + 1..leaf.len, at);
        leaf.len -= 1;
        self.len -= 1;
    }

    /// Splits the full nodes on the path from node `id` to `key`, from the leaf upwards. If that includes node `id`, it
    /// returns the key and the child that the parent must add.
    fn split_full_nodes(&mut self, id: NodeId, key: &[u8], slots: &Slots) -> Option<(SlotId, NodeId)> {
        if !self.nodes[id].is_leaf() {
            let at = self.nodes[id].child_position(key, slots);
            let (separator, right) = self.split_full_nodes(self.nodes[id].children[at], key, slots)?;
            self.nodes[id].insert(at, separator, slots);
            self.nodes[id].children.insert(at + 1, right);
        }
        if self.nodes[id].len < NODE_KEYS {
            return None;
        }
        let (separator, right) = self.nodes[id].split(slots);
        let next = self.nodes[id].next;
        let right = self.nodes.push(Node { previous: Some(id), next, ..right });
        self.nodes[id].next = Some(right);
        if let Some(next) = next {
            self.nodes[next].previous = Some(right);
        }
        Some((separator, right))
    }

    /// Returns the slots from the bound `from` on, which in reverse is an upper bound.
    pub(super) fn iter(&self, from: Bound<&[u8]>, direction: Direction, slots: &Slots) -> Iter<'_> {
        let (Bound::Included(key) | Bound::Excluded(key)) = from else {
            return self.iter_all(direction);
        };
        let (position, found) = self.search(key, slots);
        let starts_above_key = matches!(
            (from, direction),
            (Bound::Excluded(_), Direction::Forward) | (Bound::Included(_), Direction::Reverse)
        );
        let at = position.at + usize::from(found.is_some() && starts_above_key);
        Iter { tree: self, leaf: &self.nodes[position.leaf], at, direction }
    }

    fn iter_all(&self, direction: Direction) -> Iter<'_> {
        let mut node = &self.nodes[self.root];
        loop {
            let at = if direction == Direction::Forward { 0 } else { node.len };
            if node.is_leaf() {
                return Iter { tree: self, leaf: node, at, direction };
            }
            node = &self.nodes[node.children[at]];
        }
    }
}

#[derive(Clone)]
pub(super) struct Iter<'a> {
    tree: &'a Tree,
    leaf: &'a Node,
    /// The iterator stands between the keys `at - 1` and `at` of the leaf.
    at: usize,
    direction: Direction,
}

impl Iterator for Iter<'_> {
    type Item = SlotId;

    #[inline(always)]
    fn next(&mut self) -> Option<SlotId> {
        match self.direction {
            Direction::Forward => {
                while self.at == self.leaf.len {
                    self.leaf = &self.tree.nodes[self.leaf.next?];
                    self.at = 0;
                }
                self.at += 1;
                Some(self.leaf.slots[self.at - 1])
            }
            Direction::Reverse => {
                while self.at == 0 {
                    self.leaf = &self.tree.nodes[self.leaf.previous?];
                    self.at = self.leaf.len;
                }
                self.at -= 1;
                Some(self.leaf.slots[self.at])
            }
        }
    }
}

impl Node {
    const EMPTY: Node = Node {
        len: 0,
        prefix_len: 0,
        prefix: [0; PREFIX_BYTES_MAX],
        heads: [0; NODE_KEYS],
        slots: [0; NODE_KEYS],
        children: Vec::new(),
        previous: None,
        next: None,
    };

    fn is_leaf(&self) -> bool {
        self.children.is_empty()
    }

    fn prefix(&self) -> &[u8] {
        &self.prefix[..self.prefix_len]
    }

    /// Returns the position of `key`, or else that of the first greater key.
    #[inline]
    fn search(&self, key: &[u8], slots: &Slots) -> Result<usize, usize> {
        match key[..key.len().min(self.prefix_len)].cmp(self.prefix()) {
            Ordering::Less => return Err(0),
            Ordering::Greater => return Err(self.len),
            Ordering::Equal => {}
        }
        let head = key_head(key, self.prefix_len);
        let heads = &self.heads[..self.len];
        let first = heads.partition_point(|other| *other < head);
        // The versions of a key in history have equal heads, and a new one sorts first.
        if heads.get(first) != Some(&head) || key < slots.key(self.slots[first]) {
            return Err(first);
        }
        let ties = heads[first..].iter().take_while(|other| **other == head).count();
        match self.slots[first..first + ties].binary_search_by(|slot| slots.key(*slot).cmp(key)) {
            Ok(at) => Ok(first + at),
            Err(at) => Err(first + at),
        }
    }

    /// Returns the position of the child whose range contains `key`.
    #[inline]
    fn child_position(&self, key: &[u8], slots: &Slots) -> usize {
        match self.search(key, slots) {
            Ok(at) => at + 1,
            Err(at) => at,
        }
    }

    fn insert(&mut self, at: usize, slot: SlotId, slots: &Slots) {
        let key = slots.key(slot);
        debug_assert!(at == 0 || slots.key(self.slots[at - 1]) < key, "a new key is above its predecessor");
        debug_assert!(at == self.len || key < slots.key(self.slots[at]), "a new key is below its successor");
        // A key between two others has their common prefix.
        let is_outermost = at == 0 || at == self.len;
        self.heads.copy_within(at..self.len, at + 1);
        self.slots.copy_within(at..self.len, at + 1);
        self.heads[at] = key_head(key, self.prefix_len);
        self.slots[at] = slot;
        self.len += 1;
        if self.len == 1 || is_outermost && !key.starts_with(self.prefix()) {
            self.update_prefix(slots);
        }
    }

    /// Moves the upper half of a full node to a new one. Returns the key that separates them, and the new node.
    fn split(&mut self, slots: &Slots) -> (SlotId, Node) {
        debug_assert!(self.len == NODE_KEYS && self.heads.is_sorted(), "the node is full, and its heads ascend");
        debug_assert!(self.is_leaf() || self.children.len() == self.len + 1, "each key lies between two children");
        let middle = NODE_KEYS / 2;
        // The separator of inner nodes moves to the parent, while that of leaves is copied.
        let first = if self.is_leaf() { middle } else { middle + 1 };
        let children = if self.is_leaf() { Vec::new() } else { self.children.split_off(first) };
        let mut right = Node { len: NODE_KEYS - first, children, ..*self };
        right.heads.copy_within(first.., 0);
        right.slots.copy_within(first.., 0);
        self.len = middle;
        for half in [&mut *self, &mut right] {
            // A longer prefix takes a read of every key, so it waits until half of each head has become useless.
            if (half.heads[0] ^ half.heads[half.len - 1]).leading_zeros() >= u64::BITS / 2 {
                half.update_prefix(slots);
            }
        }
        (self.slots[middle], right)
    }

    /// Sets the prefix to all that the keys have in common, and computes their heads again.
    fn update_prefix(&mut self, slots: &Slots) {
        let own = &self.slots[..self.len];
        for slot in own {
            prefetch(slots.key(*slot), PREFIX_BYTES_MAX);
        }
        let first = slots.key(own[0]);
        let last = slots.key(own[self.len - 1]);
        self.prefix_len = common_prefix(first, last).min(PREFIX_BYTES_MAX);
        self.prefix[..self.prefix_len].copy_from_slice(&first[..self.prefix_len]);
        for (head, slot) in self.heads.iter_mut().zip(own) {
            *head = key_head(slots.key(*slot), self.prefix_len);
        }
    }
}
