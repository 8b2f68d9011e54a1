"""Runs benches/ycsb.rs, and reads its report."""

import itertools
import json
import subprocess
from collections.abc import Callable
from dataclasses import dataclass

from processes import CLIENT_CORE, Failed

TIMEOUT_S = 120
# The length of a run that something else ends.
UNBOUNDED_S = 1_000_000
# By default each run has a new seed, or it would find the keys of the last one in the cache.
SEEDS = itertools.count(1)


@dataclass(frozen=True)
class Report:
    requests: int
    retries: int
    seconds: float
    p50_ms: float
    p99_ms: float
    max_ms: float
    read_p50_ms: float
    read_p99_ms: float
    write_p50_ms: float
    write_p99_ms: float
    # The highest p99 of any five seconds.
    worst_p99_ms: float
    longest_pause_ms: float
    # The number of responses in each second.
    by_second: list[int]

    @property
    def rate(self) -> float:
        return self.requests / self.seconds


@dataclass(frozen=True)
class Client:
    program: str
    protocol: str
    ports: list[int]
    records: int
    value_bytes: int
    timeout_s: int = TIMEOUT_S

    def load(self, first: int = 0) -> Report:
        return self.execute(f"load {first}")

    def run(self, read_percent: int, options: str, seconds: int = UNBOUNDED_S, seed: int | None = None) -> Report:
        return self.execute(f"run {read_percent} {seconds} {next(SEEDS) if seed is None else seed} {options}")

    def run_during(self, read_percent: int, options: str, action: Callable[[], object]) -> Report:
        return self.execute(f"run {read_percent} {UNBOUNDED_S} {next(SEEDS)} {options} until-eof", action)

    def execute(self, work: str, meanwhile: Callable[[], object] | None = None) -> Report:
        ports = ",".join(map(str, self.ports))
        words = f"{self.protocol} {ports} {self.records}x{self.value_bytes} {self.timeout_s} {work}".split()
        pipe = subprocess.PIPE
        with subprocess.Popen([*CLIENT_CORE, self.program, *words], stdin=pipe, stdout=pipe, stderr=pipe) as process:
            try:
                if meanwhile:
                    meanwhile()
                output, errors = process.communicate()
            finally:
                process.kill()
        if process.returncode != 0:
            raise Failed(f"the client exited with {process.returncode}: {errors[:300].decode(errors='replace')}")
        return Report(**json.loads(output))
