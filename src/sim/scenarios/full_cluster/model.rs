//! Pure. The values that a key may have, for one client that waits for each answer. A value is known by its number, and
//! `None` stands for an absent key.

/// The writes of one key.
#[derive(Clone, Debug)]
pub(super) struct KeyModel {
    /// What a quorum read may return, from the oldest to the newest.
    possible: Vec<Option<u64>>,
    /// The position of the last acknowledged write. A read of all replicas returns nothing older.
    acknowledged: usize,
}

impl Default for KeyModel {
    fn default() -> KeyModel {
        KeyModel { possible: vec![None], acknowledged: 0 }
    }
}

impl KeyModel {
    /// Records the status of a write to these replicas: `one`, `quorum` or `all`.
    pub(super) fn on_write(&mut self, value: Option<u64>, consistency: &str, status: u16) {
        if status == 507 {
            return;
        }
        self.possible.push(value);
        if status == 200 {
            self.acknowledged = self.possible.len() - 1;
            if consistency != "one" {
                self.forget_before(self.acknowledged);
            }
        }
    }

    /// Records a read of a majority or of `all` replicas, whose answer is the value for which `is_found` is true.
    /// Returns false if the key cannot have that value.
    pub(super) fn on_read(&mut self, consistency: &str, is_found: impl Fn(Option<u64>) -> bool) -> bool {
        let oldest = if consistency == "all" { self.acknowledged } else { 0 };
        let found = (oldest..self.possible.len()).find(|at| is_found(self.possible[*at]));
        if let Some(at) = found {
            self.forget_before(at);
        }
        found.is_some()
    }

    fn forget_before(&mut self, position: usize) {
        self.possible.drain(..position);
        self.acknowledged = self.acknowledged.saturating_sub(position);
    }
}
