//! The commands of both releases, which send idempotency keys, at each step of an upgrade.

use super::{MixedCluster, previous_release};
use crate::process::{Run, command_of, program, scratch};

#[test]
#[ignore = "long run"]
fn the_commands_of_both_releases_write_during_and_after_an_upgrade() {
    let Some(previous) = previous_release() else { return };
    let mut mixed = MixedCluster::start(&previous);
    let dir = scratch();
    for upgraded in 0..=3 {
        for at in [0, 2] {
            for (release, program) in [("old", previous.clone()), ("new", program().into())] {
                let key = format!("{release}/{upgraded}/{at}");
                let transaction = format!(r#"{{"items":[{{"key":"{key}","by":1}}]}}"#);
                let command = || {
                    let mut command = command_of(&program, dir.path());
                    command.env("KVSTORE_URL", mixed.name(at));
                    command
                };
                command().run(&format!("put -timeout 60s -if absent {key} 1")).exits(0);
                command().run(&format!("put -timeout 60s -if absent {key} 1")).exits(1);
                command().input(transaction.as_str()).run("txn -timeout 60s").exits(0);
                assert_eq!(command().run(&format!("incr -timeout 60s {key}")).exits(0).out(), "3\n");
                command().run("lock -timeout 60s -ttl 10m lock -- /bin/true").exits(0);
            }
        }
        if upgraded < 3 {
            mixed.restart(upgraded, None);
        }
    }
}
