//! Tests of the command line of `kvstore verify`.

use super::*;

fn parsed(line: &str) -> Result<VerifyOptions, StartError> {
    let argv: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    parse(&argv)
}

#[test]
fn flags_and_defaults() {
    let options = parsed("http://localhost:8081/ localhost:8082").unwrap();
    assert_eq!(options.authorities, ["localhost:8081", "localhost:8082"]);
    assert_eq!((options.duration.as_secs(), options.clients, options.keys), (60, 8, 24));
    assert_eq!((options.write_quorum, options.read_quorum, options.seed), (None, None, None));
    let options = parsed("-z 3 -settle 4 h:1").unwrap();
    assert_eq!((options.duration.as_secs(), options.settle.as_secs()), (3, 4));
    let options = parsed("-duration 3s --c=2 -w 3 -r=1 -seed 7 [::1]:1").unwrap();
    assert_eq!((options.duration.as_secs(), options.clients), (3, 2));
    assert_eq!((options.write_quorum, options.read_quorum), (Some(3), Some(1)));
    assert_eq!((options.seed, &*options.authorities[0]), (Some(7), "[::1]:1"));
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
fn usage_errors_have_one_line_and_a_hint() {
    for (line, error) in [
        ("", "verify needs the URL of a node"),
        ("-duration 3x localhost:1", "-duration \"3x\" is not a duration"),
        ("-c 0 localhost:1", "-c \"0\" is not a number from 1 to 256"),
        ("-seed x localhost:1", "-seed \"x\" is not a number"),
        ("-consistency two h:1", "is not one, quorum, local_quorum or all"),
        ("-consistency all -r 1 h:1", "cannot be combined"),
        ("-zzz localhost:1", "unknown flag -zzz"),
        ("http://localhost:1/get", "the URL must not have a path"),
    ] {
        let found = parsed(line).unwrap_err();
        assert!(found.error.contains(error), "{line}: {found:?}");
        assert_eq!((found.exit, &*found.hint), (2, USAGE), "{line}");
    }
    assert_eq!(parsed("ftp://localhost:1").unwrap_err().exit, 2);
}

#[test]
fn no_reachable_node_is_exit_3() {
    // The listener is dropped at once, so nothing listens on its port.
    let port = std::net::TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).unwrap().port();
    let argv = [format!("127.0.0.1:{port}")];
    let found = verify(&argv, &mut Vec::new()).unwrap_err();
    assert_eq!(found.exit, 3, "{found:?}");
    assert!(found.error.contains("no answer"), "{found:?}");
}
