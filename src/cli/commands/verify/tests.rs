//! Tests of the command line of `kvstore verify`.

use super::*;
use crate::cli::args::command::parse;

fn parsed(line: &str) -> Result<Verify, StartError> {
    parse(&Vec::from_iter(line.split_whitespace()))
}

#[test]
fn flags_and_defaults() {
    let options = parsed("http://localhost:8081/ localhost:8082").unwrap();
    assert_eq!(options.authorities().unwrap(), ["localhost:8081", "localhost:8082"]);
    assert_eq!((options.duration.as_secs(), options.clients, options.keys), (60, 8, 24));
    assert_eq!((options.write_quorum, options.read_quorum, options.seed), (None, None, None));
    let options = parsed("-z 3 -settle 4 h:1").unwrap();
    assert_eq!((options.duration.as_secs(), options.settle.as_secs()), (3, 4));
    let options = parsed("-duration 3s --c=2 -w 3 -r=1 -seed 7 [::1]:1").unwrap();
    assert_eq!((options.duration.as_secs(), options.clients), (3, 2));
    assert_eq!((options.write_quorum, options.read_quorum), (Some(3), Some(1)));
    assert_eq!((options.seed, &*options.authorities().unwrap()[0]), (Some(7), "[::1]:1"));
}

#[test]
fn a_consistency_level_sets_w_and_r() {
    for (level, needed) in [("one", 1), ("quorum", 3), ("all", 5)] {
        let options = parsed(&format!("-consistency {level} h:1")).unwrap();
        let plan = plan(&options, None, 5).unwrap();
        assert_eq!((plan.write_quorum, plan.read_quorum), (needed, needed));
    }
}

#[test]
fn no_reachable_node_is_exit_3() {
    // The listener is dropped at once, so nothing listens on its port.
    let port = std::net::TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).unwrap().port();
    let found = parsed(&format!("127.0.0.1:{port}")).and_then(Verify::run).unwrap_err();
    assert_eq!(found.exit, 3, "{found:?}");
    assert!(found.error.contains("no answer"), "{found:?}");
}
