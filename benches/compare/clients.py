"""The load generators of the rows in rows.py."""

import json
import re
from dataclasses import dataclass

import kvstore_nodes
import valkey
from processes import CLIENT_CORE, SERVER_CORE, Failed, output_of, require
from results import Run
from servers import KEYS, VALUE, Started, certificate
from settings import Settings

# In the path of a request, this stands for the time at which the round began.
ROUND_START = "{{round start}}"


@dataclass(frozen=True)
class Round:
    settings: Settings
    number: int
    began_ms: int


@dataclass(frozen=True)
class Bench:
    """`kvstore bench`, which spreads its connections over all nodes. `{{key}}` is any of the server's keys."""

    flags: str = ""
    path: str = "/"
    body: str = ""
    connections: int = 64
    # Whether to use the keys with which the server was loaded.
    uses_keys: bool = True
    tls: bool = False
    # With more than one thread, the client shares all cores with the server.
    threads: int = 1
    failed_percent_max: int = 0

    def run(self, server: Started, current: Round) -> Run:
        settings = current.settings
        words = f"{self.flags} -c {self.connections} -cpus {self.threads} -z {settings.seconds}s".split()
        if self.uses_keys:
            words += ["-keys", str(KEYS), "-key-format", server.key_format, "-seed", str(current.number)]
        if self.body:
            words += ["-d", self.body]
        launcher = CLIENT_CORE if self.threads == 1 else []
        if self.tls:
            pem, _ = certificate(settings)
            launcher = ["env", f"TLS_CA_FILE={pem}", *launcher]
        path = self.path.replace(ROUND_START, str(current.began_ms))
        words += [f"{'https' if self.tls else 'http'}://127.0.0.1:{port}{path}" for port in server.ports]
        return kvstore_nodes.bench([*launcher, settings.bin], settings.timeout, words, self.failed_percent_max)


@dataclass(frozen=True)
class ValkeyBench:
    """The load generator of Valkey. Old versions cannot run for a given time, so it gets a number of requests."""

    command: str
    expected_per_s: int
    connections: int = 64
    pipeline: int = 1
    uses_keys: bool = True

    def run(self, server: Started, current: Round) -> Run:
        name = valkey.installed()
        assert name, "the server has started"
        requests = self.expected_per_s * current.settings.seconds
        flags = f"-t {self.command} -c {self.connections} -P {self.pipeline} -n {requests} -d {len(VALUE)}"
        if self.uses_keys:
            flags += f" -r {KEYS}"
        run = valkey.Server(name, server.processes[0], server.ports[0]).bench(flags.split())
        return Run(run.requests_per_s, run.p50_ms, run.p99_ms, requests=requests)


@dataclass(frozen=True)
class Hey:
    """`hey`, which can only repeat one request."""

    connections: int

    def run(self, server: Started, current: Round) -> Run:
        require("hey")
        command = f"hey -z {current.settings.seconds}s -c {self.connections} -cpus 1"
        url = f"http://127.0.0.1:{server.ports[0]}/get?key=bench:00000000"
        report = output_of([*CLIENT_CORE, *command.split(), url])
        statuses = dict(re.findall(r"\[(\d+)\]\s+(\d+) responses", report))
        found = re.search(r"Requests/sec:\s+(\S+).*50% in (\S+).*99% in (\S+)", report, re.DOTALL)
        if not found or list(statuses) != ["200"] or "Error distribution" in report:
            raise Failed("a request of hey has failed")
        rate, p50_s, p99_s = map(float, found.groups())
        return Run(rate, p50_s * 1000, p99_s * 1000, requests=int(statuses["200"]))


@dataclass(frozen=True)
class Fio:
    """One durable overwrite of 4 KiB after the other."""

    def run(self, server: Started, current: Round) -> Run:
        require("fio")
        command = (
            "fio --name=disk --size=4m --rw=write --overwrite=1 --bs=4k --direct=1 --sync=dsync --ioengine=psync"
            f" --time_based --runtime={current.settings.seconds} --output-format=json"
        )
        report = json.loads(output_of([*SERVER_CORE, *command.split(), f"--filename={current.settings.dir}/fio"]))
        writes = report["jobs"][0]["write"]
        percentiles = writes["clat_ns"]["percentile"]
        return Run(writes["iops"], percentiles["50.000000"] / 1e6, percentiles["99.000000"] / 1e6)


Client = Bench | ValkeyBench | Hey | Fio
