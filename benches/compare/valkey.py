"""Starts Valkey or Redis with durable writes, and sends it commands with its own client and load generator."""

import contextlib
import functools
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from processes import CLIENT_CORE, SERVER_CORE, Failed, Process, free_ports, output_of, running, wait_until_listening
from results import Run, say
from settings import Settings

# A Lua expression for a value of 100 bytes that contains the number `i`.
LUA_VALUE = "string.format('%010d', i) .. string.rep('v', 90)"


@functools.cache
def installed() -> str | None:
    """Returns "valkey" or "redis", whichever is installed with its tools."""
    for name in ["valkey", "redis"]:
        if all(shutil.which(f"{name}-{tool}") for tool in ["server", "cli", "benchmark"]):
            return name
    say("skipped: neither Valkey nor Redis is installed")
    return None


def can_pace(name: str) -> bool:
    """Whether the load generator can run for a given time and at a given rate, as that of Valkey 9.1 can."""
    usage = subprocess.run([f"{name}-benchmark", "--help"], capture_output=True, text=True, check=False).stdout
    return all(flag in usage for flag in ["--rps", "--duration"])


@dataclass(frozen=True)
class Server:
    name: str
    process: Process
    port: int

    def command(self, *words: str) -> list[str]:
        """Returns the lines of the reply."""
        return output_of([f"{self.name}-cli", "-e", "-p", str(self.port), *words]).splitlines()

    def for_each_number(self, count: int, lua: str) -> None:
        """Runs a Lua statement for each `i` from 0 to `count` - 1."""
        self.command("EVAL", f"for i = 0, {count - 1} do {lua} end", "0")

    def load(self, keys: int) -> None:
        """Writes the keys that the load generator uses with `-r keys`."""
        self.for_each_number(keys, f"redis.call('SET', string.format('key:%012d', i), {LUA_VALUE})")

    def bench(self, words: Sequence[str], launcher: Sequence[str] = ()) -> Run:
        """Runs the load generator, which exits with an error at the first error reply."""
        command = [*launcher, *CLIENT_CORE, f"{self.name}-benchmark", "-p", str(self.port), "--csv", *words]
        # The last line repeats the command, and ends with the rate and the mean, minimum, p50, p95, p99 and maximum.
        fields = output_of(command).strip().replace('"', "").split(",")
        try:
            rate, _, _, p50, _, p99, _ = map(float, fields[-7:])
        except ValueError as error:
            raise Failed("the load generator printed no result") from error
        return Run(rate, p50, p99)


@contextlib.contextmanager
def server(settings: Settings, name: str) -> Iterator[Server]:
    """Runs a server in a new directory. Its log is never rewritten, because a child process would do that."""
    (port,) = free_ports(1)
    durable = ["--save", "", "--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"]
    command = [*SERVER_CORE, f"{name}-server", "--port", str(port), "--bind", "127.0.0.1", *durable]
    with tempfile.TemporaryDirectory(dir=settings.dir) as home, running(command, Path(home, "log")) as process:
        wait_until_listening(process, port, Path(home, "log"))
        yield Server(name, process, port)
