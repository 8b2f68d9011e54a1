"""Delays the links between the members of a cluster, which know each other by the ports of a relay."""

import asyncio
import collections
import contextlib
import multiprocessing
import selectors
import socket
import statistics
import time
from collections.abc import Iterator, Sequence

from processes import HOST, START_TIMEOUT_S, Failed, free_ports

NOBODY, EVERYBODY = -1, -2
END_OF_HEAD = b"\r\n\r\n"
READ_BYTES = 1 << 18
PINGS = 200


class Relay:
    """Forwards each of its `ports` to the target on the same position. Connections must begin with an HTTP request."""

    def __init__(self, targets: Sequence[int], ports: Sequence[int]) -> None:
        self.targets = targets
        self.ports = ports
        self.distant = multiprocessing.RawValue("i", NOBODY)
        self.one_way_s = multiprocessing.RawValue("d", 0)

    def delay(self, round_trip_ms: float, member: int | None = None) -> None:
        """Delays the links to and from a member, and no others. Without a member, it delays all."""
        self.one_way_s.value = round_trip_ms / 2e3
        self.distant.value = EVERYBODY if member is None else member

    async def copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, ends: set[int]) -> None:
        loop = asyncio.get_running_loop()
        delayed: collections.deque[bytes] = collections.deque()

        def deliver_oldest() -> None:
            data = delayed.popleft()
            if not writer.is_closing():
                writer.write(data)

        with contextlib.suppress(ConnectionError), contextlib.closing(writer):
            while data := await reader.read(READ_BYTES):
                if self.distant.value in ends:
                    delayed.append(data)
                    loop.call_later(self.one_way_s.value, deliver_oldest)
                elif delayed:
                    # The delay has ended, but these bytes must not overtake the earlier ones.
                    delayed[-1] += data
                else:
                    writer.write(data)
            while delayed:
                await asyncio.sleep(self.one_way_s.value)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        target = self.ports.index(writer.get_extra_info("sockname")[1])
        with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError), contextlib.closing(writer):
            # The handshake of kvstore names both members.
            head = await reader.readuntil(END_OF_HEAD)
            fields = [line for line in head.lower().split(b"\r\n") if line.startswith(b"x-kv-from:")]
            sources = {at for at, port in enumerate(self.ports) for it in fields if it.endswith(b":%d" % port)}
            ends = {EVERYBODY, target, *sources}
            node_reader, node_writer = await asyncio.open_connection(HOST, self.targets[target])
            node_writer.write(head)
            await asyncio.gather(self.copy(reader, node_writer, ends), self.copy(node_reader, writer, ends))

    @contextlib.contextmanager
    def running(self) -> Iterator["Relay"]:
        context = multiprocessing.get_context("fork")
        listening = context.Event()

        def run() -> None:
            # The default selector rounds each timeout up to a millisecond.
            loop = asyncio.SelectorEventLoop(selectors.SelectSelector())
            for port in self.ports:
                loop.run_until_complete(asyncio.start_server(self.serve, HOST, port))
            listening.set()
            loop.run_forever()

        process = context.Process(target=run)
        process.start()
        try:
            if not listening.wait(START_TIMEOUT_S):
                raise Failed("the relay did not start")
            yield self
        finally:
            process.kill()
            process.join()


def measured_round_trip_ms(delay_ms: float) -> float:
    """Returns the median round trip through an idle relay with this delay, which includes the relay's own time."""
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server((HOST, 0)))
        relay = stack.enter_context(Relay([listener.getsockname()[1]], free_ports(1)).running())
        relay.delay(delay_ms)
        near = stack.enter_context(socket.create_connection((HOST, relay.ports[0])))
        near.sendall(END_OF_HEAD)
        far = stack.enter_context(listener.accept()[0])
        times = []
        for _ in range(PINGS):
            began = time.perf_counter()
            for end in (far, near):
                end.sendall(end.recv(len(END_OF_HEAD)))
            times.append(time.perf_counter() - began)
    return 1e3 * statistics.median(times)


def delay_for(round_trip_ms: float) -> float:
    """Returns the delay with which a round trip through an idle relay takes this long."""
    overhead_ms = measured_round_trip_ms(round_trip_ms) - round_trip_ms
    return max(0, round_trip_ms - overhead_ms)
