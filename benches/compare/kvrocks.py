"""Starts Kvrocks, which is RocksDB behind the protocol of Redis, with durable writes."""

import contextlib
import socket
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from processes import SERVER_CORE, Failed, Process, free_ports, require, running, wait_until_listening
from settings import Settings

# A value of max-io-mb that one core does not reach.
AMPLE_IO_MB = 500


def configuration(port: int, data: Path, memory_mb: int, overrides: Sequence[str]) -> str:
    """Returns the settings that suit this work, and the overrides. benches/README.md says how far they are tuned."""
    options: dict[str, str | int] = {
        "bind": "127.0.0.1",
        "port": port,
        "dir": str(data),
        "rocksdb.write_options.sync": "yes",
        "rocksdb.compression": "lz4",
        "rocksdb.compression_start_level": 0,
        # A worker blocks while it reads or syncs, so one core needs several.
        "workers": 8,
        # With small blocks, and whole indexes and filters in memory, a GET takes one short read.
        "rocksdb.block_size": 4096,
        "rocksdb.partition_filters": "no",
        "rocksdb.cache_index_and_filter_blocks": "no",
        # The rest of the memory serves as page cache, where blocks stay compressed.
        "rocksdb.block_cache_size": memory_mb // 10,
        "rocksdb.write_buffer_size": memory_mb // 8,
        "rocksdb.max_write_buffer_number": 2,
        # A limit that CONFIG SET adds has no effect unless the server has started with one. It must not tune itself.
        "max-io-mb": AMPLE_IO_MB,
        "rocksdb.rate_limiter_auto_tuned": "no",
        # Old logs are kept only for replicas.
        "rocksdb.wal_ttl_seconds": 0,
        "rocksdb.wal_size_limit_mb": 0,
    }
    for setting in overrides:
        name, _, value = setting.partition("=")
        options[name] = value
    return "".join(f"{name} {value}\n" for name, value in options.items())


@dataclass(frozen=True)
class Server:
    settings: Settings
    process: Process
    port: int

    def command(self, words: str) -> str:
        """Sends a command whose reply is a status or a string."""
        address = ("127.0.0.1", self.port)
        with socket.create_connection(address, self.settings.timeout) as connection, connection.makefile("rb") as reply:
            connection.sendall(f"{words}\r\n".encode())
            head = reply.readline().decode()
            if head.startswith("$"):
                return reply.read(int(head[1:])).decode()
        if not head.startswith("+"):
            raise Failed(f"{words}: {head!r}")
        return head[1:].strip()

    def statistic(self, name: str) -> str:
        for line in self.command("INFO rocksdb").splitlines():
            if line.startswith(f"{name}:"):
                return line.partition(":")[2]
        raise Failed(f"INFO has no field {name}")

    def is_compacting(self) -> bool:
        """Returns whether a COMPACT is still running."""
        return self.statistic("is_compacting") == "yes"


@contextlib.contextmanager
def server(settings: Settings, launcher: Sequence[str]) -> Iterator[Server]:
    require("kvrocks")
    (port,) = free_ports(1)
    with tempfile.TemporaryDirectory(dir=settings.dir) as home:
        log = Path(home, "log")
        Path(home, "kvrocks.conf").write_text(configuration(port, Path("data"), settings.memory_mb, settings.kvrocks))
        with running([*launcher, *SERVER_CORE, "kvrocks", "-c", "kvrocks.conf"], log) as process:
            wait_until_listening(process, port, log)
            started = Server(settings, process, port)
            started.command("PING")
            yield started
