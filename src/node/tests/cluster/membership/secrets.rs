//! Tests of cluster secrets that change while links are open.

use super::*;
use crate::rt::reload::Latest;
use crate::wire::proof::Secret;
use crate::wire::secrets::Secrets;

/// Returns one secret for each letter.
fn secrets(letters: &str) -> Secrets {
    Secrets::new(letters.bytes().map(|letter| Secret::new(&[letter; 16]).unwrap()).collect()).unwrap()
}

fn start(letters: [&str; 3]) -> (TestCluster, [Latest<Secrets>; 3]) {
    let files = letters.map(|letters| Latest::new(secrets(letters)));
    let shared = files.clone();
    let mut cluster = TestCluster::new(1);
    cluster.adjust = Box::new(move |config| {
        let settings = config.cluster.as_mut().unwrap();
        settings.secrets = Some(shared[settings.me.index()].clone());
    });
    (cluster.started(), files)
}

#[test]
fn no_link_ends_in_a_rotation_even_if_a_secret_is_promoted_before_all_have_it() {
    let (cluster, files) = start(["a"; 3]);
    for letters in ["ab", "ba", "b", "cb", "c"] {
        for file in &files {
            file.set(secrets(letters));
            for node in cluster.nodes() {
                cluster.expect(node, "PUT /kv/k?w=3", "v", "200");
            }
            cluster.world.run_for(Duration::from_secs(1));
        }
    }
    assert!(cluster.nodes().all(|node| !cluster.logged(node, "secret")));
}

#[test]
#[ignore = "long run"]
fn a_member_whose_secret_is_removed_loses_its_open_links_in_both_directions() {
    let (cluster, files) = start(["ba", "ba", "ab"]);
    cluster.expect(C, "PUT /kv/k?w=3", "old", "200");
    files[..2].iter().for_each(|file| file.set(secrets("b")));
    cluster.world.run_for(Duration::from_secs(1));
    cluster.expect(A, "PUT /kv/k?w=2", "new", "200");
    cluster.expect(C, "PUT /kv/other?w=2", "v", "503");
    cluster.world.run_for(SETTLE_TIME);
    cluster.expect(A, "GET /kv/other?r=2", "", "404");
    assert_ne!(cluster.request(C, &get("/kv/k")), "200 new");
    files[2].set(secrets("b"));
    cluster.world.run_for(SETTLE_TIME);
    cluster.expect(C, "GET /kv/k?r=3", "", "200 new");
}
