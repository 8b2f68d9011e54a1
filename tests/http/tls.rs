//! Repeats the HTTP tests of the other modules over TLS, with records that are sent byte by byte.

use std::cell::Cell;

use crate::http::{conditions, connections, routes, wire};

thread_local! {
    /// The servers that this test starts require TLS.
    pub(crate) static USE_TLS: Cell<bool> = const { Cell::new(false) };
}

#[test]
#[ignore = "long run"]
fn golden_scenarios_pass_over_tls() {
    USE_TLS.set(true);
    wire::golden_scenarios_pass_over_sockets();
}

#[test]
#[ignore = "long run"]
fn pipelines_large_responses_and_closes_work_over_tls() {
    USE_TLS.set(true);
    connections::answers_come_in_order_and_reads_see_the_writes_before_them();
    connections::requests_after_a_closing_request_are_not_executed();
    connections::http_versions_head_requests_and_half_closes();
    connections::large_responses_early_errors_and_client_disconnects();
    routes::values_may_be_any_bytes();
    routes::bodies_too_large_and_keys_with_line_ends();
    conditions::conditions_hold_and_a_retry_gets_the_first_response();
}
