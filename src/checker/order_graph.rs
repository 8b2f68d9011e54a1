//! Pure. A directed graph of order constraints, each with a reason. A cycle is a set of contradictory constraints.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A graph whose vertices are small integers, and whose edges carry a reason of type `W`.
pub(super) struct OrderGraph<W> {
    /// An edge `(a, b)` means that `a` is at most `b`.
    edges: BTreeMap<(usize, usize), W>,
}

impl<W> Default for OrderGraph<W> {
    fn default() -> OrderGraph<W> {
        let edges = BTreeMap::new();
        OrderGraph { edges }
    }
}

impl<W> OrderGraph<W> {
    /// Adds the constraint that `from` is at most `to`. If the edge exists, its first reason is kept.
    pub(super) fn add(&mut self, from: usize, to: usize, why: W) {
        if from != to {
            self.edges.entry((from, to)).or_insert(why);
        }
    }

    pub(super) fn why(&self, from: usize, to: usize) -> Option<&W> {
        self.edges.get(&(from, to))
    }

    /// Returns the vertices of a shortest cycle, or `None` if the constraints are consistent.
    pub(super) fn cycle(&self) -> Option<Vec<usize>> {
        let mut left: BTreeSet<(usize, usize)> = self.edges.keys().copied().collect();
        // A topological sort removes the vertices that are in no cycle and cannot be reached from one.
        let count = left.iter().map(|(from, to)| from.max(to) + 1).max();
        let mut in_degree = vec![0_usize; count.unwrap_or(0)];
        for edge in &left {
            in_degree[edge.1] += 1;
        }
        let mut free: Vec<usize> = (0..in_degree.len()).filter(|at| in_degree[*at] == 0).collect();
        while let Some(at) = free.pop() {
            for &(_, next) in left.range((at, 0)..=(at, usize::MAX)) {
                in_degree[next] -= 1;
                if in_degree[next] == 0 {
                    free.push(next);
                }
            }
        }
        left.retain(|edge| in_degree[edge.0] > 0);
        let cycles = left.iter().filter_map(|edge| path(&left, edge.1, edge.0));
        cycles.min_by_key(Vec::len)
    }
}

/// Returns the vertices on a shortest path, including both ends.
fn path(edges: &BTreeSet<(usize, usize)>, from: usize, to: usize) -> Option<Vec<usize>> {
    let mut came_from = BTreeMap::from([(from, from)]);
    let mut waiting = VecDeque::from([from]);
    while let Some(at) = waiting.pop_front() {
        if at == to {
            let mut vertices = vec![to];
            while let Some(&last) = vertices.last()
                && last != from
            {
                vertices.push(came_from[&last]);
            }
            vertices.reverse();
            return Some(vertices);
        }
        for &(_, next) in edges.range((at, 0)..=(at, usize::MAX)) {
            if let std::collections::btree_map::Entry::Vacant(entry) = came_from.entry(next) {
                entry.insert(at);
                waiting.push_back(next);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_contradiction_is_found() {
        let cycle = |edges: &[(usize, usize)]| {
            let mut order = OrderGraph::default();
            for (from, to) in edges {
                order.add(*from, *to, ());
            }
            let mut found = order.cycle().unwrap_or_default();
            found.sort_unstable();
            found
        };
        assert!(cycle(&[]).is_empty());
        assert!(cycle(&[(0, 1), (1, 2), (0, 2), (3, 3)]).is_empty());
        let long = [(0, 1), (1, 2), (2, 3), (3, 0)];
        assert_eq!(cycle(&long), [0, 1, 2, 3]);
        assert_eq!(cycle(&[&long[..], &[(2, 5), (5, 1)]].concat()), [1, 2, 5]);
    }
}
