//! The requests that must succeed on full disks while all members are up, whichever writes have failed.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{Remedy, Scenario, TTL, value_of};
use crate::http::Method;
use crate::sim::Violation;

/// The number of keys that are written once the disks are full.
const LATE_KEYS: usize = 6;

impl Scenario {
    /// Puts new keys, the last ones before the disks were full, and some others, with W = 1. Only the replicas with
    /// room store these rows, although no coordinator knows that a put will fail.
    pub(super) fn put_to_few_replicas(&mut self, last_number: u32) -> Result<(), Violation> {
        for _ in 0..LATE_KEYS {
            let number = match self.rng.u8(..3) {
                0 => self.rng.u32(..=last_number),
                _ => (last_number + 4).saturating_sub(self.rng.u32(..20)),
            };
            let key = format!("key-{number}");
            self.put(&key, "one")?;
            self.late_keys.push(key);
        }
        Ok(())
    }

    /// Reads the keys that were written last in every way that needs no space.
    pub(super) fn check_reads(&mut self) -> Result<(), Violation> {
        for key in self.late_keys.clone() {
            self.require(Method::Get, &format!("/kv/{key}?consistency=one"), None, &[200, 404])?;
            self.check_quorum_scan(&key)?;
            self.check_quorum_read(&key)?;
        }
        let keys = json!({"keys": self.late_keys}).to_string();
        let key = self.late_keys[self.rng.usize(..self.late_keys.len())].clone();
        for consistency in ["one", "quorum"] {
            self.require(Method::Post, &format!("/mget?consistency={consistency}"), Some(&keys), &[200])?;
        }
        self.require(Method::Get, &format!("/scan?start={key}&end={key}&consistency=one"), None, &[200])?;
        Ok(())
    }

    fn check_quorum_scan(&mut self, key: &str) -> Result<(), Violation> {
        let target = format!("/scan?start={key}&end={key}&consistency=quorum");
        let (200, body) = self.require(Method::Get, &target, None, &[200])? else {
            return Ok(());
        };
        let rows: Value = serde_json::from_slice(&body).expect("a scan returns JSON");
        let value = rows[key]["base64"].as_str().map(|text| STANDARD.decode(text).expect("it is Base64"));
        self.record_read(key, "quorum", value)
    }

    pub(super) fn check_quorum_read(&mut self, key: &str) -> Result<(), Violation> {
        match self.require(Method::Get, &format!("/kv/{key}?consistency=quorum"), None, &[200, 404])? {
            (200, body) => self.record_read(key, "quorum", Some(body)),
            (404, _) => self.record_read(key, "quorum", None),
            _ => Ok(()),
        }
    }

    /// Reads two of the keys that were written last in a transaction, and deletes them by a transaction and by a
    /// condition.
    pub(super) fn check_conditions(&mut self) -> Result<(), Violation> {
        let [one, other] = [(); 2].map(|()| self.late_keys.pop().expect("keys were written"));
        if one != other {
            let read = json!({"items": [{"key": one}, {"key": other}]});
            self.require(Method::Post, "/txn", Some(&read.to_string()), &[200])?;
        }
        let delete = json!({"items": [{"key": one, "delete": true}]}).to_string();
        self.require(Method::Post, "/txn", Some(&delete), &[200])?;
        self.record_write(&one, None, "quorum", 200);
        let (status, _) = self.require(Method::Delete, &format!("/kv/{other}?if=present"), None, &[200, 412])?;
        if !self.record_write(&other, None, "quorum", status) {
            // The round that has found the key absent may have undone a put with W = 1.
            self.until("a key is deleted", |scenario| scenario.delete(&other))?;
        }
        Ok(())
    }

    /// Fails unless the key can have the value that a read has found.
    pub(super) fn record_read(
        &mut self,
        key: &str,
        consistency: &str,
        found: Option<Vec<u8>>,
    ) -> Result<(), Violation> {
        let may_expire = self.remedy == Remedy::AwaitExpiry && key.starts_with("key-");
        if found.is_none() && may_expire && self.cluster.world.now() >= self.filling_since + TTL {
            return Ok(());
        }
        let model = self.keys.entry(key.to_owned()).or_default();
        if model.on_read(consistency, |number| number.map(value_of) == found) {
            return Ok(());
        }
        let length = found.map(|value| value.len());
        Err(Violation(format!("at {consistency}, {key} has a value of length {length:?}, despite {model:?}")))
    }

    /// Sends a request, which must get one of these statuses unless a node has lost its power.
    fn require(
        &mut self,
        method: Method,
        target: &str,
        body: Option<&str>,
        statuses: &[u16],
    ) -> Result<(u16, Vec<u8>), Violation> {
        let (status, answer) = self.request(method, target, body.map(str::as_bytes))?;
        if statuses.contains(&status) || self.has_lost_power {
            return Ok((status, answer));
        }
        let answer = String::from_utf8_lossy(&answer);
        Err(Violation(format!("all members are up, but {method:?} {target} gets {status} {answer}")))
    }
}
