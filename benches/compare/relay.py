"""Delays the links between the members of a cluster, which know each other by the ports of a relay."""

import asyncio
import collections
import contextlib
import json
import multiprocessing
import selectors
import socket
import statistics
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from processes import START_TIMEOUT_S, Failed, Process, free_ports, http_request, running, wait_until_listening

HOST = "127.0.0.1"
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

    def delay(self, round_trip_ms: float, member: int = EVERYBODY) -> None:
        """Delays the links to and from a member, and no others."""
        self.one_way_s.value = round_trip_ms / 2e3
        self.distant.value = member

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


@dataclass(frozen=True)
class Cluster:
    """Running members, their ports for clients, and the relay between them."""

    nodes: list[Process]
    ports: list[int]
    relay: Relay


def wait_until_healthy(port: int) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(Failed):
            if json.loads(http_request(port, "GET", "/health", None, START_TIMEOUT_S))["status"] == "ok":
                return
        time.sleep(0.1)
    raise Failed(f"the node on port {port} does not reach its peers")


@contextlib.contextmanager
def kvstore_cluster(
    program: str, folders: Sequence[Path], env: Sequence[str] = (), launcher: Sequence[str] = ()
) -> Iterator[Cluster]:
    """Runs a node with W = R = 2 below each folder. `env` has further settings, each as NAME=VALUE."""
    free = free_ports(2 * len(folders))
    ports, names = free[::2], sorted(free[1::2])
    peers = ",".join(f"{HOST}:{name}" for name in names)
    with contextlib.ExitStack() as stack:
        cluster = Cluster([], ports, stack.enter_context(Relay(ports, names).running()))
        for port, name, folder in zip(ports, names, folders):
            flags = f"-port {port} -listen {HOST} -advertise {HOST}:{name} -peers {peers} -dir {port} -cores 1"
            command = [
                "env",
                "CLUSTER_WRITE_QUORUM=2",
                "CLUSTER_READ_QUORUM=2",
                *env,
                *launcher,
                program,
                *flags.split(),
            ]
            log = folder / f"{port}.log"
            cluster.nodes.append(stack.enter_context(running(command, log)))
            wait_until_listening(cluster.nodes[-1], port, log)
        for port in ports:
            wait_until_healthy(port)
        yield cluster
