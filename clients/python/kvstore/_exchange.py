"""One request to one node."""

import ssl
import time

from ._errors import Error, Unavailable, UnknownOutcome, error_of, is_callers_timeout, timed_out
from ._hooks import Attempt, Hooks, report
from ._node import OVERDUE_SECONDS, Node
from ._request import PROBE, Request
from ._runtime import Runtime


class Exchange:
    def __init__(self, node: Node, request: Request, timeout: float, hooks: Hooks, runtime: Runtime) -> None:
        self.node = node
        self.was_sent = False
        self._request = request
        self._timeout = timeout
        self._hooks = hooks
        self._runtime = runtime
        lines = hooks.header_lines() if hooks.fixed_lines is None else hooks.fixed_lines
        self._unsent: bytes | memoryview = request.encoded(node, lines)
        # The second is when the exchange began, or a part of its response last arrived.
        self._began_at = self._waiting_since = now = time.monotonic()
        self._deadline = now + timeout
        self._has_ended = False
        self.connection = connection = node.take_connection()
        self.response = connection.reader.expect()
        self.is_first = not connection.is_open

    def is_overdue(self) -> bool:
        return time.monotonic() >= self._waiting_since + OVERDUE_SECONDS

    def wake_at(self) -> float:
        return self._deadline if self.was_sent else min(self._deadline, self.connection.wake_at())

    def advance(self) -> bool:
        """Does what is possible without waiting. Returns whether the request has succeeded, and raises if it fails."""
        response = self.response
        try:
            if self._unsent:
                self._send()
            elif self.connection.receive() and response.status and not response.is_complete:
                self._note_progress()
            is_streaming = self._request.is_watch and response.status == 200
            if not (response.is_complete or is_streaming):
                if time.monotonic() < self._deadline:
                    return False
                raise timed_out()
        except OSError as error:
            if is_callers_timeout(error):
                raise
            raise self._fail(error) from error
        self._has_ended = True
        node = self.node
        node.pending.pop(self, None)
        node.mark_answered(response.headers.get(b"date", b""))
        if not is_streaming:
            node.keep_idle(self.connection, response.keeps_alive)
        if response.status != 200:
            self._judge_refusal()
        elif self._hooks.on_attempt:
            self._report(None)
        return True

    def _send(self) -> None:
        if not self._request.is_watch:
            self.node.pending[self] = self._waiting_since
        if self.connection.is_open or self.connection.open():
            self.was_sent = True
            self.node.certificate_error = None
            rest = self.connection.send(self._unsent)
            if rest is not self._unsent:
                self._unsent = rest
                self._deadline = time.monotonic() + self._timeout

    def _note_progress(self) -> None:
        self._waiting_since = time.monotonic()
        self._deadline = self._waiting_since + self._timeout
        if self.node.pending.pop(self, None) is not None:
            self.node.pending[self] = self._waiting_since

    def _judge_refusal(self) -> None:
        """Raises the error in the response, unless that is as good as a success."""
        error = error_of(self.response, self._request.is_write)
        self._report(error)
        if isinstance(error, Unavailable | UnknownOutcome):
            self.node.mark_failed()
        elif self._request is PROBE:
            # A proxy may refuse the path of a probe, and still pass the other requests on.
            return
        elif not error.code:
            # A proxy has answered in place of the node.
            self.node.mark_failed()
        raise error

    def _fail(self, cause: OSError) -> Error:
        self.node.mark_unanswered(cause)
        if self.was_sent:
            kind = UnknownOutcome if self._request.is_write else Unavailable
            error = kind(f"no answer from {self.node.name}: {cause}")
        else:
            self.node.certificate_error = cause if isinstance(cause, ssl.SSLCertVerificationError) else None
            error = Unavailable(f"cannot connect to {self.node.name}: {cause}")
        self._end(error, is_out_of_time=time.monotonic() >= self._deadline)
        return error

    def give_up(self, is_interrupted: bool) -> None:
        """Ends an exchange for which nobody waits any longer."""
        if self._has_ended:
            return
        is_overdue = self in self.node.pending and self.is_overdue()
        # Callers whose deadline is too short for a call to become overdue must get away from a frozen node too.
        if is_overdue or (is_interrupted and self.node.is_quiet()):
            self.node.mark_silent()
        kind = UnknownOutcome if self._request.is_write and self.was_sent else Unavailable
        self._end(kind(f"the call no longer waits for {self.node.name}"), is_out_of_time=is_interrupted)

    def _end(self, error: Error, is_out_of_time: bool) -> None:
        self._has_ended = True
        self.node.pending.pop(self, None)
        self.connection.reset()
        # The callers' time may suffice for a request, but not for connecting as well.
        if is_out_of_time and self.is_first:
            self.node.open_spare(self._runtime)
        self._report(error)

    def _report(self, error: Error | None) -> None:
        if on_attempt := self._hooks.on_attempt:
            target = self._request.target
            path = "/kv/" if target.startswith("/kv/") else target.partition("?")[0]
            report(on_attempt, Attempt(self.node.name, path, time.monotonic() - self._began_at, error))
