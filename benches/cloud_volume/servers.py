"""Starts the servers of cloud.py on their volumes, with their data."""

import contextlib
import json
import shutil
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import cgroup
import kvrocks
from kvstore_nodes import Launch, Node, member_list
from processes import (
    IDLE_TIMEOUT_S,
    SERVER_CORE,
    Server,
    free_ports,
    output_of,
    require,
    rust_program,
    wait_until_idle,
)
from results import say
from ycsb import QUIET_S, VALUE_BYTES
from ycsb_client import Client

from cloud_volume.settings import Settings
from cloud_volume.volume import UNLIMITED, Volume

# A worker blocks while it waits for the disk, so a slow disk needs more of them.
KVROCKS_SETTINGS = ["workers=32", "rocksdb.write_buffer_size=64"]


@dataclass(frozen=True)
class Setup:
    data_mb: int
    # The limit of each member.
    memory_mb: int | None = None
    value_bytes: int = VALUE_BYTES
    cores: int = 1
    members: int = 1
    # Settings of kvstore, each as NAME=VALUE.
    env: tuple[str, ...] = ()
    starts_empty: bool = False
    # A node learns the latency of its disk from its start. Rows without a warm-up need no faster disk for that time.
    starts_limited: bool = False


@dataclass(frozen=True)
class Store:
    """A running system: Kvrocks, one node or a cluster."""

    settings: Settings
    program: str
    servers: list[Server]
    client: Client
    # The words that run a command within the memory limit of the last server.
    launcher: list[str]
    volumes: Sequence[Volume] = ()

    @property
    def is_kvrocks(self) -> bool:
        return self.program == "kvrocks"

    @property
    def nodes(self) -> list[Node]:
        return [server for server in self.servers if isinstance(server, Node)]

    def command(self, words: str) -> str:
        """Runs a command of kvstore with the addresses of all nodes."""
        return output_of([self.program, *words.split(), *(f"http://{node.address}" for node in self.nodes)])

    def load_cluster(self) -> None:
        """The directory of a member holds the addresses of its cluster, so no data set can be reused."""
        self.client.load()
        for volume in self.volumes:
            # A repair may go on reading for many minutes.
            volume.wait_until_idle(counts_reads=False)

    def restart(self, server: Server) -> None:
        began = time.monotonic()
        server.stop()
        server.start()
        self.wait_until_healthy()
        say(f"restarted a member in {time.monotonic() - began:.1f} s")

    def apply_limits(self) -> None:
        for volume in self.volumes:
            volume.limit(self.settings.limits)

    def disk_reads(self) -> int:
        return sum(volume.traffic().reads for volume in self.volumes)

    def cache_misses(self) -> int:
        """Counts the disk reads of kvstore's requests, without those of its compactions."""
        return sum(node.metrics()["cache_misses"] for node in self.nodes)

    def wait_until_healthy(self) -> None:
        """Waits as the manual says for an upgrade, which includes filling the caches."""
        self.command(f"status -wait {IDLE_TIMEOUT_S}s")


@contextlib.contextmanager
def started(settings: Settings, system: str, setup: Setup, folders: list[Path], label: str) -> Iterator[Store]:
    """Runs a server in each folder. The label begins the names of their logs."""
    program = {"kvstore": settings.bin, "old": settings.old, "kvrocks": "kvrocks"}[system]
    require(program)
    ports = free_ports(len(folders))
    records = settings.scaled(setup.data_mb * 1_000_000 // setup.value_bytes)
    protocol = "resp" if system == "kvrocks" else "http"
    client = Client(rust_program("ycsb", settings.dir), protocol, ports, records, setup.value_bytes)
    peers = ["-peers", member_list(ports)] if len(ports) > 1 else []
    affinity = SERVER_CORE if setup.cores == 1 else ["env", "KVSTORE_SHARED_CPUS=true"]
    with contextlib.ExitStack() as stack:
        servers = []
        for number, (port, folder) in enumerate(zip(ports, folders), start=1):
            launcher = stack.enter_context(cgroup.memory_limit(setup.memory_mb)) if setup.memory_mb else []
            log = settings.dir / f"logs/{label}-{system}-{number}.log"
            if system == "kvrocks":
                assert setup.memory_mb, "the rows with Kvrocks limit its memory"
                text = kvrocks.configuration(port, folder, setup.memory_mb, KVROCKS_SETTINGS + settings.kvrocks)
                log.with_suffix(".conf").write_text(text)
                command = [*launcher, *affinity, program, "-c", str(log.with_suffix(".conf"))]
                servers.append(Server(command, port, log, stack))
            else:
                launch = Launch(program, setup.cores, [*setup.env, *settings.env], [*launcher, *affinity])
                servers.append(launch.node(stack, folder, port, peers, log))
            servers[-1].start()
        store = Store(settings, program, servers, client, launcher)
        for node in store.nodes:
            node.wait_for_all_replicas()
        yield store


def data_set(settings: Settings, system: str, setup: Setup) -> Path:
    """Returns a loaded data directory on the local disk. Later runs reuse it, so -env and -kvrocks do not apply."""
    size = f"{settings.scaled(setup.data_mb)}mb-{setup.value_bytes}b"
    folder = settings.dir / f"data/{system}-{size}-{setup.cores}cores"
    if not folder.exists():
        say(f"loading {folder}")
        partial = folder.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        with started(replace(settings, env=[], kvrocks=[]), system, setup, [partial], "data") as store:
            store.client.load()
            wait_until_idle([store.servers[0].process], QUIET_S)
            if setup.cores > 1:
                # Much of the data would otherwise be in the many memtables.
                store.command("compact -q")
            store.servers[0].stop()
        partial.rename(folder)
    return folder


@contextlib.contextmanager
def on_volumes(settings: Settings, system: str, setup: Setup, volumes: list[Volume], label: str) -> Iterator[Store]:
    """Runs a system with a volume for each member. By default they have no limits until `Store.apply_limits`."""
    folders = [volume.path / "data" for volume in volumes]
    for volume, folder in zip(volumes, folders):
        volume.limit(UNLIMITED)
        shutil.rmtree(folder, ignore_errors=True)
        if not setup.starts_empty:
            shutil.copytree(data_set(settings, system, setup), folder)
        volume.drop_page_cache()
        if setup.starts_limited:
            volume.limit(settings.limits)
    with started(settings, system, setup, folders, label) as store:
        if not setup.starts_empty:
            # A start may flush what it has recovered from its log, and then compact.
            volumes[0].wait_until_idle()
        yield replace(store, volumes=volumes)
        for node in store.nodes:
            node.log.with_suffix(".json").write_text(json.dumps(node.metrics()))
