//! The operator reads the refusals, and does what they say. The operator also knows the right list of members, and
//! which machines are gone.

use std::time::Duration;

use serde_json::{Value, json};

use super::{N, Operator, Settings, VIRTUAL_NODES, ip_of, node_of, topology};
use crate::base::checksummed;
use crate::cluster::epoch::Epoch;
use crate::data_dir::epoch_file::{self, EpochFile};
use crate::node::tests::client::{get, post};

/// How often the operator looks at the refusals before the cluster must serve.
const LOOKS_MAX: usize = 60;
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
const IGNORED: &str = "-reform is ignored";

/// Returns the word that follows `before`.
fn word_after<'a>(text: &'a str, before: &str) -> Option<&'a str> {
    text.split_once(before)?.1.split([' ', ';', '\n']).next()
}

impl Operator {
    /// Does what the refusals say until all members are healthy, and then checks each of them.
    pub(super) fn follow_advice(&mut self) -> Result<(), String> {
        let mut before = Vec::new();
        for _ in 0..LOOKS_MAX {
            self.cluster.world.run_for(LOOK_INTERVAL);
            if self.members.iter().all(|node| self.is_healthy(*node)) {
                return self.finish();
            }
            let refusals: Vec<(u16, String)> = self.members.iter().map(|node| (*node, self.refusal(*node))).collect();
            // A person is too slow to act on a message that ends by itself.
            if refusals == before {
                self.act_on(&refusals)?;
                before.clear();
            } else {
                before = refusals;
            }
        }
        let refusals: Vec<String> = self.members.iter().map(|node| self.refusal(*node)).collect();
        Err(format!("the advice does not help: {refusals:#?}"))
    }

    fn finish(&mut self) -> Result<(), String> {
        self.members.iter().try_for_each(|node| self.model.audit(&self.cluster, *node))?;
        self.lost.clear();
        self.model.rings.clear();
        self.record_rings();
        self.set_lists(&self.members.clone(), &self.right_list());
        // The operator may forget the flag in the settings.
        if self.rng.bool() {
            self.settings.iter_mut().for_each(|settings| settings.reforms = false);
        }
        Ok(())
    }

    fn epoch_of(&self, node: u16) -> Option<Epoch> {
        checksummed::decode::<EpochFile>(self.cluster.file(node, "EPOCH").as_bytes(), epoch_file::FORMAT).ok()?.epoch
    }

    /// Tells the model where rows may be.
    pub(super) fn record_rings(&mut self) {
        for epoch in self.members.clone().into_iter().filter_map(|node| self.epoch_of(node)).collect::<Vec<_>>() {
            let lists = epoch.next.iter().chain([&epoch.list]);
            self.model.rings.extend(lists.map(|list| list.topology().expect("a valid list")));
        }
    }

    pub(super) fn is_running(&self, node: u16) -> bool {
        self.cluster.world.is_up(ip_of(node))
    }

    fn is_healthy(&self, node: u16) -> bool {
        let is_complete = |epoch: Epoch| epoch.next.is_none() && epoch.list.names() == self.names(&self.members);
        self.epoch_of(node).is_some_and(is_complete)
            && self.cluster.request(node, &get("/health")).contains("\"status\":\"ok\",")
            && self.cluster.request(node, &get("/ready")).starts_with("200 ")
            && self.cluster.request(node, &get("/scan?consistency=all")).starts_with("200 ")
    }

    /// Returns why a node has not started, or else its response to a read.
    fn refusal(&self, node: u16) -> String {
        self.cluster.start_error(node).unwrap_or_else(|| self.cluster.request(node, &get("/get?key=none")))
    }

    /// Takes the most harmless step that any of the refusals advises.
    fn act_on(&mut self, refusals: &[(u16, String)]) -> Result<(), String> {
        let saying = |part: &str| refusals.iter().find(|(_, refusal)| refusal.contains(part));
        let read = format!("the operator reads {refusals:?}");
        if !self.steps.last().is_some_and(|last| last.ends_with(&read)) {
            self.note(read);
        }
        if let Some((node, _)) = saying("it needs -peers ") {
            self.set_needed_list(*node);
            return self.restart(vec![*node]);
        }
        if saying("correct its -dir").is_some() && !self.overlooked.is_empty() {
            let overlooked = std::mem::take(&mut self.overlooked);
            let nodes = self.put_back(&overlooked);
            return self.restart(nodes);
        }
        let mut mistyped = self.members.clone();
        mistyped.retain(|node| self.settings[usize::from(*node)].list != Some(self.right_list()));
        if saying("correct -peers").is_some() && !mistyped.is_empty() {
            self.set_lists(&mistyped, &self.right_list());
            return self.restart(mistyped);
        }
        if saying("without the flag").is_some() || saying("or restart this node without").is_some() && self.rng.bool() {
            return self.restart_all_with_reform(false);
        }
        if saying("with -reform too").is_some() {
            return self.restart_all_with_reform(true);
        }
        // "Too few replicas" is the response of a member, which takes requests for changes.
        let is_member = |refusal: &str| !refusal.contains("nothing was done") && !refusal.contains("kvstore cluster");
        let member = refusals.iter().find(|(_, refusal)| is_member(refusal)).map(|(node, _)| *node);
        if let (Some((node, _)), Some(_)) = (saying("new, empty -dir"), member) {
            self.empty(&[*node]);
            return self.restart(vec![*node]);
        }
        match (saying("kvstore cluster replace "), member) {
            (Some((_, refusal)), Some(member)) => self.replace(member, refusal),
            _ if saying("-reform").is_some() => self.restart_all_with_reform(true),
            (_, Some(member)) => self.remove_lost_machines(member),
            _ => Ok(()),
        }
    }

    fn restart_all_with_reform(&mut self, reforms: bool) -> Result<(), String> {
        if reforms {
            self.model.give_up(&self.lost);
        }
        self.set_lists(&self.members.clone(), &self.right_list());
        self.settings.iter_mut().for_each(|settings| settings.reforms = reforms);
        self.restart(self.members.clone())?;
        self.cluster.world.run_for(LOOK_INTERVAL);
        let mut ignoring = self.members.clone();
        ignoring.retain(|node| self.cluster.logged(*node, IGNORED) || self.refusal(*node).contains(IGNORED));
        for node in ignoring {
            self.set_needed_list(node);
            self.settings[usize::from(node)].reforms = false;
            self.restart(vec![node])?;
            self.cluster.world.run_for(LOOK_INTERVAL);
            self.settings[usize::from(node)] = Settings { list: Some(self.right_list()), reforms: true };
            self.restart(vec![node])?;
        }
        Ok(())
    }

    /// Gives a node the `-peers` that it has asked for, if any.
    fn set_needed_list(&mut self, node: u16) {
        if let Some(names) = word_after(&self.refusal(node), "it needs -peers ") {
            self.set_lists(&[node], &topology(names.split(',').map(str::to_owned), N, VIRTUAL_NODES));
        }
    }

    fn replace(&mut self, member: u16, refusal: &str) -> Result<(), String> {
        let names = word_after(refusal, "kvstore cluster replace ").expect("it was found").split(',');
        let replaced: serde_json::Map<String, Value> = names.map(|name| (name.to_owned(), name.into())).collect();
        self.change(member, json!({"replace": replaced, "force": refusal.contains(" -force")}))
    }

    fn remove_lost_machines(&mut self, member: u16) -> Result<(), String> {
        let Some(epoch) = self.epoch_of(member) else {
            return Ok(());
        };
        let mut gone = epoch.list.names();
        gone.retain(|name| !self.members.contains(&node_of(name)));
        if gone.is_empty() { Ok(()) } else { self.change(member, json!({"remove": gone, "lost": gone})) }
    }

    /// Requests a change that gives up the lost directories, and follows the advice if it is refused.
    fn change(&mut self, member: u16, mut change: Value) -> Result<(), String> {
        self.model.give_up(&self.lost);
        let response = self.cluster.request(member, &post("/cluster", &change.to_string()));
        self.note(format!("{member} answers {change} with {response}"));
        if response.contains("-reform") {
            return self.restart_all_with_reform(true);
        }
        if response.contains("cancel it") {
            let response = self.cluster.request(member, "DELETE /cluster HTTP/1.1\r\nHost: node\r\n\r\n");
            self.note(format!("{member} answers the cancellation with {response}"));
            if response.contains("-reform") {
                return self.restart_all_with_reform(true);
            }
        } else if response.contains("use -force to accept") && change["force"] != true {
            change["force"] = true.into();
            return self.change(member, change);
        }
        self.use_all()
    }
}
