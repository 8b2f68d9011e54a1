//! Pure. The log messages, with their levels, for peers that go down or come back and for clocks that drift apart.

use crate::base::member::NodeId;
use crate::cluster::standing::{Cause, Change};
use crate::cluster::{PeerState, clock};

/// A log message with its level.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LogLine {
    Warn(String),
    Info(String),
}

/// Returns the message for a peer that has gone down or come back. Changes between up and suspect are not logged.
/// `last_error` is the last error of a link to the peer.
pub(super) fn peer_state_message(change: &Change, name: &str, last_error: &str) -> Option<LogLine> {
    let seconds = change.lasted.as_secs_f64();
    match (change.from, change.to) {
        (_, PeerState::Down) => Some(LogLine::Warn(match (change.cause, last_error) {
            (Cause::StoppedAnswering, _) | (Cause::Refused, "") => {
                format!("peer {name} is down: no answer for {seconds:.1} s")
            }
            (_, "") => {
                format!("peer {name} is down: nothing has been heard from it since the start")
            }
            (_, last_error) => format!("peer {name} is down: {last_error}"),
        })),
        (PeerState::Down, _) => Some(LogLine::Info(format!("peer {name} is back after {seconds:.1} s"))),
        (PeerState::Up | PeerState::Suspect, _) => None,
    }
}

/// Returns the message for clocks that have drifted apart or agree again.
pub(super) fn clock_message<'a>(event: clock::SkewEvent, name: impl Fn(NodeId) -> &'a str) -> LogLine {
    match event {
        clock::SkewEvent::Apart(node, offset_ms) => LogLine::Warn(format!(
            "the clock of peer {} is {} this node's; of two writes the one with the later clock wins: keep clocks \
             together (NTP, chrony)",
            name(node),
            format_offset(offset_ms)
        )),
        clock::SkewEvent::Together(node) => {
            LogLine::Info(format!("the clock of peer {} and this node agree again", name(node)))
        }
        clock::SkewEvent::Fenced(offset_ms) => LogLine::Warn(format!(
            "this node's clock is {} most members': it takes no writes from clients until that is corrected (NTP, chrony)",
            format_offset(-offset_ms)
        )),
        clock::SkewEvent::Freed => {
            LogLine::Info("this node's clock and most members' agree again: it takes writes from clients".to_owned())
        }
    }
}

/// Formats a clock offset, for example as `1.5 s ahead of`.
pub(super) fn format_offset(ahead_ms: i64) -> String {
    let seconds = ahead_ms.unsigned_abs() as f64 / 1000.0;
    let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
    format!("{seconds:.1} s {side}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn peer_state_changes_have_log_messages() {
        use PeerState::{Down, Suspect, Up};
        for (from, to, cause, lasted_ms, last_error, expected) in [
            (Up, Suspect, Cause::StoppedAnswering, 1500, "", None),
            (Suspect, Up, Cause::StoppedAnswering, 0, "", None),
            (
                Suspect,
                Down,
                Cause::StoppedAnswering,
                3049,
                "it has closed the connection",
                Some(LogLine::Warn("peer b:1 is down: no answer for 3.0 s".into())),
            ),
            (
                Up,
                Down,
                Cause::Refused,
                40,
                "Connection refused (os error 111)",
                Some(LogLine::Warn("peer b:1 is down: Connection refused (os error 111)".into())),
            ),
            (
                Up,
                Down,
                Cause::NeverHeard,
                3000,
                "",
                Some(LogLine::Warn("peer b:1 is down: nothing has been heard from it since the start".into())),
            ),
            (
                Down,
                Up,
                Cause::StoppedAnswering,
                12_040,
                "",
                Some(LogLine::Info("peer b:1 is back after 12.0 s".into())),
            ),
        ] {
            let change = Change { node: NodeId(1), from, to, cause, lasted: Duration::from_millis(lasted_ms) };
            assert_eq!(peer_state_message(&change, "b:1", last_error), expected, "{change:?}");
        }
    }

    #[test]
    fn clock_skew_events_have_log_messages() {
        let message = |event| clock_message(event, |_| "b:1");
        let LogLine::Warn(skew_warning) = message(clock::SkewEvent::Apart(NodeId(1), 230)) else {
            panic!("a warning");
        };
        assert!(skew_warning.starts_with("the clock of peer b:1 is 0.2 s ahead of this node's;"), "{skew_warning}");
        let LogLine::Warn(refusal_warning) = message(clock::SkewEvent::Fenced(-3_600_000)) else {
            panic!("a warning");
        };
        assert!(
            refusal_warning.starts_with("this node's clock is 3600.0 s ahead of most members': it takes no writes"),
            "{refusal_warning}"
        );
        assert!(matches!(message(clock::SkewEvent::Freed), LogLine::Info(_)));
    }
}
