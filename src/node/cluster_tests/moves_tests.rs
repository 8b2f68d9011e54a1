//! Tests of rows in transit: to a member with a new disk, and to new replicas after the member list in the flags has
//! changed. No node may report "not found" for a key that others have.

use std::time::Duration;

use super::super::tests::get;
use super::{A, B, C, NAMES, SOON, Town, fill, ip_of, uuid};

const KEYS: usize = 1200;

/// Reads some keys from a node, individually and by a scan. Each response must be the value, a 503, or a reset while
/// the node starts. Returns the number of keys that were found.
fn never_says_not_found(town: &Town, node: u16, round: usize) -> usize {
    let mut found = 0;
    for n in (round % 7..KEYS).step_by(KEYS / 20) {
        let answer = town.ask(node, &get(&format!("/get?r=1&key=k{n}")));
        let told = answer.starts_with("200 v") || answer.starts_with("503 ");
        assert!(
            told || answer == "reset",
            "{} node {node} k{n}: {answer}",
            town.seed()
        );
        found += usize::from(answer.starts_with("200 "));
    }
    let scan = town.ask(node, &get("/scan?r=1&start=k5&end=k50"));
    let rows = scan.matches("\"k5").count();
    let told = scan.starts_with("503 ") || rows == 2;
    assert!(
        told || scan == "reset",
        "{} node {node}: {rows} rows, {scan}",
        town.seed()
    );
    found
}

#[test]
fn a_member_that_is_sent_everything_lets_others_answer() {
    let (mut filling, mut alone) = (0, 0);
    let waits = |town: &Town| town.file(B, "MEMBERS").contains("\"lacks\":");
    for seed in 0..8 {
        let town = Town::whole(seed);
        fill(&town, A, "w=3", KEYS);
        town.wipe(B, 201);
        for node in [A, C] {
            town.boot_accepting(node, B);
        }
        town.launch(B);
        let mut crashes = seed % 2 == 0;
        for round in 0..40 {
            town.world.run_for(Duration::from_millis(5));
            never_says_not_found(&town, B, round);
            filling += u32::from(town.metric(A, "dirty_slices") > 0);
            if crashes && waits(&town) {
                crashes = false;
                // After a restart B must still know which rows it lacks, although the members that could inform it are
                // down.
                town.world.crash(ip_of(B));
                town.world.kill(ip_of(A));
                town.world.kill(ip_of(C));
                town.boot(B);
                let found = never_says_not_found(&town, B, round);
                alone += u32::from(found < 20);
                for node in [A, C] {
                    match town.file(node, "MEMBERS").contains(&uuid(201)) {
                        true => town.boot(node),
                        // The `-accept-member` flag stays until the new disk's identity is stored.
                        false => town.boot_accepting(node, B),
                    }
                }
            }
        }
        town.world.run_for(2 * SOON);
        town.world.kill(ip_of(A));
        town.world.kill(ip_of(C));
        town.until(B, "\"status\":\"degraded\"");
        let found = never_says_not_found(&town, B, 0);
        assert_eq!(found, KEYS.div_ceil(KEYS / 20), "SEED={seed}: it has all");
        let none = town.ask(B, &get("/get?r=1&key=none"));
        assert!(none.starts_with("404 "), "SEED={seed}: {none}");
    }
    assert!(filling > 20 && alone > 0, "{filling} {alone}");
}

/// All nodes are restarted with a longer member list, and then with a shorter one. The old replicas send their rows to
/// the new ones, even if no old replica remains a replica. Anti-entropy is not involved.
#[test]
fn another_list_of_members_moves_the_rows() {
    for seed in 0..8 {
        let mut town = Town::new(seed);
        let copies = 1 + seed as usize % 2;
        (town.members, town.copies) = (2, copies);
        (A..=B).for_each(|node| town.boot(node));
        (A..=B).for_each(|node| town.until(node, "\"status\":\"ok\""));
        fill(&town, A, &format!("w={copies}"), KEYS);
        for (members, gone) in [(3, None), (2, Some(C))] {
            (A..=C).for_each(|node| town.stop(node));
            town.members = members;
            if gone.is_some() && copies == 1 {
                // With N=1, the rows that only C holds would be lost with it.
                continue;
            }
            // Start the old members first, because a new member that starts alone cannot know that any rows exist.
            for node in A..members {
                town.launch(node);
                town.world.run_for(Duration::from_millis(500 * (seed / 4)));
            }
            for round in 0..40 {
                town.world.run_for(Duration::from_millis(50));
                for node in A..members {
                    never_says_not_found(&town, node, round);
                }
            }
            town.world.run_for(2 * SOON);
            for node in A..members {
                let name = NAMES[usize::from(node)];
                let found = never_says_not_found(&town, node, 0);
                assert_eq!(found, KEYS.div_ceil(KEYS / 20), "SEED={seed} {name}");
                assert_eq!(town.metric(node, "dirty_slices"), 0, "SEED={seed}");
                assert_eq!(town.metric(node, "rows_repaired"), 0, "SEED={seed}");
            }
        }
    }
}
