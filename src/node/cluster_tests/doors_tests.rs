//! Tests of how a member treats a coordinator that lags behind a membership change, and of its membership votes. The
//! test impersonates the lagging member on its own link. Each guarantee is also shown to break when the matching bug is
//! injected.

use std::time::Duration;

use super::super::tests::{Client, get};
use super::members_tests::{ADD_C, pair};
use super::{A, B, C, SOON, Town, address, dial};
use crate::base::planted::{self, Bug};
use crate::base::record::{Entry, Row, State};
use crate::base::version::Version;
use crate::cluster::report::{Question, Report, Wish};
use crate::cluster::vote::Ballot;
use crate::wire::epochs::{Epochs, put_call, put_epoch};
use crate::wire::frame;
use crate::wire::message::{Message, Why};
use crate::wire::order::Order;

/// The membership change that moves all rows of A to C.
const REPLACE_A: &str = r#"{"replace":{"a:1":"c:1"}}"#;
/// A delay during which requests of the old epoch are still accepted.
const LAG: Duration = Duration::from_secs(3);

/// A link to A, opened under the name of B.
struct Link<'t> {
    town: &'t Town,
    client: Client,
}

impl<'t> Link<'t> {
    fn open(town: &'t Town, is_call: bool) -> Link<'t> {
        // The handshake says that B has persisted its current epoch, but the link has no epoch watermark yet.
        let (mut client, mut head) = (
            Client::connect(&town.client, address(A), 0),
            dial(town).into_bytes(),
        );
        put_epoch(&mut head, town.metric(B, "epoch"));
        if is_call {
            put_call(&mut head);
        }
        assert_eq!(
            town.world
                .run(&town.client, client.ask(str::from_utf8(&head).unwrap())),
            "101 "
        );
        Link { town, client }
    }

    fn send(&mut self, message: &Message<'_>) {
        let mut bytes = Vec::new();
        frame::put(&mut bytes, 1, message);
        self.town
            .world
            .run(&self.town.client, self.client.send(&bytes));
    }

    fn ask<T>(&mut self, message: &Message<'_>, read: impl FnOnce(Message<'_>) -> T) -> T {
        self.send(message);
        let answer = self.town.world.run(
            &self.town.client,
            self.client.take_for(Duration::from_millis(200)),
        );
        read(frame::next(&answer).unwrap().expect("an answer").0.message)
    }

    /// Sends a write of `key`. Returns true if A stores it, and false if A rejects it as outdated.
    fn write(&mut self, key: &str) -> bool {
        let entry = Entry {
            version: Version::at_ms(self.town.client.wall_ms()),
            state: State::text("late"),
        };
        let rows = vec![Row {
            key: key.as_bytes(),
            entry,
        }];
        self.ask(&Message::Write { rows }, |answer| match answer {
            Message::Written => true,
            other => {
                assert_eq!(other, Message::Refused { why: Why::Outdated });
                false
            }
        })
    }
}

/// Asserts that `promise` holds normally, and fails when `bug` is injected.
fn holds_but_for(bug: Bug, promise: impl Fn(u64) -> bool) {
    for seed in 0..2 {
        planted::plant(None);
        assert!(promise(seed), "seed {seed}");
        planted::plant(Some(bug));
        assert!(!promise(seed), "seed {seed}: {bug:?} is not noticed");
    }
}

#[test]
fn a_request_of_an_old_epoch_is_refused_in_the_end() {
    holds_but_for(Bug::DoorOpen, |seed| {
        let town = pair(seed, 2);
        town.order(A, ADD_C);
        town.world.run_for(SOON);
        let mut link = Link::open(&town, false);
        !link.write("k")
    });
}

#[test]
fn what_a_leaver_has_taken_before_its_door_closed_is_handed_over() {
    holds_but_for(Bug::PassBeforeDoor, |seed| {
        let town = pair(seed, 2);
        let mut link = Link::open(&town, false);
        town.order(A, REPLACE_A);
        town.world.run_for(LAG);
        assert!(link.write("k"));
        town.world.run_for(SOON);
        town.ask(C, &get("/get?key=k&r=2")) == "200 late"
    });
}

#[test]
fn rows_stay_for_as_long_as_they_are_answered_for() {
    holds_but_for(Bug::EmptyAnswers, |seed| {
        let town = pair(seed, 2);
        let mut link = Link::open(&town, false);
        let keys = || (0..12).map(|n| format!("k{n}"));
        assert!(keys().all(|key| link.write(&key)));
        link.send(&Message::Epochs(Epochs::Mark {
            oldest: 1,
            newest: 1,
        }));
        town.order(A, ADD_C);
        town.world.run_for(LAG);
        assert_eq!(town.metric(A, "epoch"), 2);
        keys().all(|key| {
            let read = Message::Read {
                key: key.as_bytes(),
                digest_only: false,
            };
            link.ask(&read, |answer| {
                matches!(answer, Message::Got { entry: Some(_) })
            })
        })
    });
}

#[test]
fn a_promise_of_a_leaver_binds_the_new_list() {
    holds_but_for(Bug::PromisesLeft, |seed| {
        let town = pair(seed, 2);
        let ballot = Version::at_ms(town.client.wall_ms()).with_fields(true);
        let promise = Message::Order(Order::Promise {
            key: b"k",
            ballot,
            adds: true,
        });
        let mut link = Link::open(&town, false);
        assert!(link.ask(&promise, |answer| answer == Message::Got { entry: None }));
        link.send(&Message::Epochs(Epochs::Mark {
            oldest: 2,
            newest: 0,
        }));
        town.order(A, REPLACE_A);
        town.world.run_for(SOON);
        assert_eq!(town.metric(C, "epoch"), 2);
        // C must have received a row that is newer than the ballot, so anything that the promised round sent has no
        // effect.
        town.metric(C, "memtable_bytes") > pair(seed, 2).metric(C, "memtable_bytes")
    });
}

#[test]
fn a_vote_outlasts_a_restart() {
    holds_but_for(Bug::VoteForgotten, |seed| {
        let town = pair(seed, 2);
        let epoch = town.config(A).cluster.unwrap().first_epoch(0, |_| None);
        let promised = |round| {
            let question = Question {
                epoch: epoch.clone(),
                wish: Wish::Vote(Ballot { round, chance: 0 }, None),
            };
            let ask = serde_json::to_vec(&question).unwrap();
            Link::open(&town, true).ask(
                &Message::Epochs(Epochs::Ask(&ask)),
                |answer| match answer {
                    Message::Epochs(Epochs::Answer(json)) => {
                        serde_json::from_slice::<Report>(json)
                            .unwrap()
                            .vote
                            .unwrap()
                            .promised
                            .round
                    }
                    other => panic!("{other:?}"),
                },
            )
        };
        assert_eq!(promised(5), 5);
        town.world.crash(super::ip_of(A));
        town.boot(A);
        promised(3) == 5
    });
}
