//! Tests of the history of a key that both transactions and puts write (docs/history.md).

use super::versions::versions;
use super::*;
use crate::base::history::windows::Windows;
use crate::node::api::prefix_rules::PrefixRules;
use crate::rt::reload::Latest;

/// What history shows of the commits.
#[derive(Debug, Default)]
struct Findings {
    commits: usize,
    /// Those whose answer has a lower version for the shared key than for their receipt.
    overtaken: usize,
    /// Those whose value the history of the shared key lacks.
    unlisted: usize,
}

/// Lets eight clients write a key by transactions, and one by puts with this query. Checks all that the manual
/// promises in any case.
fn mix_with_puts(query: &str) -> Findings {
    let mut cluster = with_majorities(1);
    let windows = Windows::new(Duration::from_secs(3600), &[].into());
    let rules = Latest::new(PrefixRules::new(&[].into()).with_history(windows));
    cluster.adjust = Box::new(move |config| config.prefix_rules = Some(rules.clone()));
    cluster.world.end_stalls();
    let cluster = cluster.started();
    cluster.world.run_for(Duration::from_secs(5));
    let write = |name: &String| txn([json!({"key": "shared", "value": name}), json!({"key": name, "value": "1"})]);
    let mut findings = Findings::default();
    let mut commits = Vec::new();
    for round in 0..10 {
        let names: Vec<String> = (0..8).map(|client| format!("receipt-{round}-{client}")).collect();
        let clients: Vec<_> = names.iter().map(|name| start_client(&cluster, A, vec![write(name)])).collect();
        cluster.world.run_for(Duration::from_millis(2 * round));
        start_client(&cluster, B, vec![put_with(query, "shared", "put"); 2]);
        cluster.world.run_for(NETWORK_TIMEOUT);
        commits.extend(names.into_iter().zip(clients.iter().map(|responses| versions(&responses.borrow()[0]))));
    }
    cluster.world.run_for(Duration::from_secs(3));
    let history = cluster.request(C, &get("/history?key=shared&limit=100"));
    for (name, versions) in commits {
        let read = |key: &str, version: &str| cluster.request(C, &get(&format!("/kv/{key}?at={version}")));
        let is_listed = history.contains(&name);
        assert_eq!(read(&name, &versions[1]), "200 1");
        if versions[0] == versions[1] {
            assert!(is_listed && history.contains(&versions[0]), "{name} is not in {history}");
            assert_eq!(read("shared", &versions[0]), format!("200 {name}"));
        } else {
            // At the version of the transaction, the key has its value or that of the put, but never an older one.
            let expected = if is_listed { name.as_str() } else { "put" };
            assert_eq!(read("shared", &versions[1]), format!("200 {expected}"));
            assert!(versions[0] < versions[1]);
            findings.overtaken += 1;
        }
        findings.commits += 1;
        findings.unlisted += usize::from(!is_listed);
    }
    findings
}

#[test]
#[ignore = "long run"]
fn history_lacks_only_writes_whose_answer_shows_that_a_plain_put_has_overtaken_them() {
    let findings = mix_with_puts("w=2");
    assert!(findings.unlisted > 0 && findings.overtaken < findings.commits, "{findings:?}");
}

#[test]
#[ignore = "long run"]
fn a_put_with_if_any_overtakes_no_transaction() {
    let findings = mix_with_puts("if=any");
    assert_eq!((findings.overtaken, findings.unlisted), (0, 0));
}
