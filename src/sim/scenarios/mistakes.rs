//! Scenario: a client sends requests that every node must refuse, in whatever state it is.

use std::rc::Rc;

use crate::checker::response::Reply;
use crate::http::Method;
use crate::sim::cluster::SimCluster;
use crate::sim::conditional_client::ConditionalClient;
use crate::sim::connection::json_request;
use crate::sim::plan::Plan;
use crate::sim::recorder::Recorder;

const ID: u16 = 980;
const REQUESTS: usize = 4;
const ROW: &str = r#"{"key":"mistake","value":"1"}"#;
/// Targets and bodies.
const MISTAKES: [(&str, &str); 14] = [
    ("/put?w=6", ROW),
    ("/put?if=absent&consistency=local_quorum", ROW),
    ("/cluster", "{}"),
    ("/cluster", r#"{"add":["node1"]}"#),
    ("/cluster", r#"{"remove":["node9:8081"]}"#),
    ("/cluster", r#"{"remove":["node1:8081","node1:8081"]}"#),
    ("/cluster", r#"{"set":{"n":1},"lost":["node1:8081"]}"#),
    ("/cluster", r#"{"set":{"n":0}}"#),
    ("/cluster", r#"{"set":{"n":1,"replicas":1}}"#),
    ("/cluster", r#"{"set":{"replicas":"nowhere:1"}}"#),
    ("/cluster", r#"{"set":{"replicas":"east:0,"}}"#),
    ("/cluster", r#"{"set":{"shards":2}}"#),
    ("/cluster", r#"{"set":{"zone:node9:8081":"east"}}"#),
    ("/cluster", r#"{"set":{"zone:node1:8081":"east;west"}}"#),
];

pub(in crate::sim) fn start(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) {
    let mut client = ConditionalClient::new(cluster, ID, plan, recorder);
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x6d69_7374);
    client.rt.clone().spawn(async move {
        for mistake @ (target, body) in rng.choose_multiple(MISTAKES, REQUESTS) {
            let request = json_request(Method::Post, target, Some(body.as_bytes()));
            let interpret = |_, reply: &Reply| match reply {
                _ if reply.show().contains(r#""outcome":"unknown""#) => Err("it may have taken effect".to_owned()),
                Reply::Answer { status: 400.., .. } | Reply::Lost | Reply::Unasked => Ok(Some(())),
                _ => Err("it is not refused".to_owned()),
            };
            let node = rng.u16(1..=client.plan.nodes);
            client.execute(node, (&mistake, request), false, interpret).await;
            client.await_next_burst().await;
        }
        client.finish();
    });
}
