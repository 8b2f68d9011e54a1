#!/usr/bin/env python3
"""Shows what the clients of three members see during each failure of docs/failures.md, and for how long.

    benches/failures.py target/release/kvstore [CASE..]

Each kind of request is sent ten times a second through the first member and through the third, which is the one that
fails. After each step, the script prints the answers that were not a prompt 200, with the times at which their requests
were sent. It runs in its own network and mount namespaces, and needs root, `ip` and `nft`.

The cases python, node, go and rust freeze and then kill each member in turn under that client, with its default
settings. They build and use the drivers of the clients' shared scenarios, and print the calls that failed or took
longer than 3 s. The exit code is 1 if a write that the client repeats has failed, or if a counter is not exact.
"""

import argparse
import asyncio
import contextlib
import importlib
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent / "compare"))
from kvstore_nodes import Launch, Node, new_folder
from processes import ROOT

PORTS = {1: 23001, 2: 23002, 3: 23003}
NAMES = {member: f"localhost:{port}" for member, port in PORTS.items()}
KEYS = 20_000
SLOW_S = 0.3
INTERVAL_S = 0.1
LANGUAGES = ["python", "node", "go", "rust"]
# One call in this many is the first of a new client.
CALLS_PER_NEW_CLIENT = 25
DEADLINE_S = 3
# A member is frozen or dead for this long, and then all run for as long.
FAULT_S = 5
# The calls that are under way within this time from the start of a fault are those that it can delay the most.
ONSET_S = 0.3
# The writes that a client repeats, and the counters to which each adds 1.
REPEATED = {"increment": ["counter"], "transaction": ["left", "right"], "conditional put": []}

# Each member runs in the Unix group of its number, by which these rules tell its connections from those of clients.
MARK_LINKS = """
add table inet failures
add chain inet failures out { type filter hook output priority 0; }
add chain inet failures in { type filter hook input priority 0; }
add rule inet failures out meta skgid 3 tcp dport { 23001, 23002 } ct mark set 1
add rule inet failures out meta skgid { 1, 2 } tcp dport 23003 ct mark set 1
"""
CUT_LINKS = "add rule inet failures in ct mark 1 drop"
MEND_LINKS = "flush chain inet failures in"


def requests() -> dict[str, tuple[str, str]]:
    """Returns the request line and the body of each kind of request. No two writes share a key."""
    stored = f"/kv/bench:{random.randrange(KEYS):08}"
    new = f"new/{random.getrandbits(64):x}"
    items = [{"key": f"{new}/{name}", "value": "1"} for name in "ab"]
    return {
        "ready": ("GET /ready", ""),
        "get one": (f"GET {stored}?consistency=one", ""),
        "get quorum": (f"GET {stored}", ""),
        "put one": (f"PUT /kv/{new}/one?consistency=one", "1"),
        "put quorum": (f"PUT /kv/{new}/quorum", "1"),
        "put all": (f"PUT /kv/{new}/all?consistency=all", "1"),
        "delete": (f"DELETE /kv/{new}/deleted", ""),
        "conditional": (f"PUT /kv/{new}/if?if=absent", "1"),
        "transaction": ("POST /txn", json.dumps({"items": items})),
    }


async def send(member: int, line: str, body: str = "") -> tuple[str, str]:
    """Returns the status and the body of the answer."""
    # With its own address, a client cannot inherit the mark of a link whose port it reuses.
    reader, writer = await asyncio.open_connection("127.0.0.1", PORTS[member], local_addr=("127.0.0.2", 0))
    try:
        fields = f"Host: localhost\r\nAccept: application/json\r\nConnection: close\r\nContent-Length: {len(body)}"
        writer.write(f"{line} HTTP/1.1\r\n{fields}\r\n\r\n{body}".encode())
        head, _, text = (await reader.read()).decode().partition("\r\n\r\n")
    finally:
        writer.close()
    if not head:
        raise ConnectionResetError
    return head.split()[1], text


class Case:
    """The members of one case, the requests that probe them, and the answers."""

    def __init__(self, program: str, calls_per_s: int, stack: contextlib.ExitStack) -> None:
        self.program = program
        self.calls_per_s = calls_per_s
        self.stack = stack
        self.home = new_folder(stack, None)
        self.env = ["MEMORY_LIMIT=256MB"]
        self.timeout_s = 5.0
        self.nodes: dict[int, Node] = {}
        self.clients: list[asyncio.Task[None]] = []
        self.began = time.monotonic()
        # For each description of an answer, the time at which each request was sent and how long it took.
        self.answers: dict[str, list[tuple[float, float]]] = defaultdict(list)

    def start(self, member: int, *flags: str) -> None:
        """Starts a member without waiting for it, which would hold up the probes."""
        launch = Launch(self.program, env=self.env, launcher=["setpriv", f"--regid={member}", "--keep-groups"])
        data, log = self.home / f"{member}/data", self.home / f"{member}.log"
        self.nodes[member] = launch.node(self.stack, data, PORTS[member], ["-peers", ",".join(NAMES.values())], log)
        self.nodes[member].spawn(*flags)

    def note(self, text: str) -> None:
        print(f"  at {time.monotonic() - self.began:.1f} s: {text}", flush=True)

    async def run(self, words: str) -> None:
        """Runs a command of kvstore, and notes its exit code and its last line."""
        process = await asyncio.create_subprocess_exec(
            self.program, *words.split(), stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        output, _ = await process.communicate()
        last = output.decode().strip().rpartition("\n")[2]
        self.note(f"kvstore {words.split()[0]} exits with {process.returncode}: {last}")

    async def wait_until_well(self) -> None:
        await self.run(f"status -wait 2m {' '.join(NAMES.values())}")

    async def load(self) -> None:
        """Starts the members, and stores the keys that are read."""
        for member in PORTS:
            self.start(member)
        await self.wait_until_well()
        await self.run(f"bench -workload get -load -n 1 -c 1 -keys {KEYS} -value-size 1000 -consistency all {NAMES[1]}")
        await self.run(f"compact {' '.join(NAMES.values())}")

    async def open(self) -> None:
        await self.load()
        self.clients = [asyncio.create_task(self.send_requests()), asyncio.create_task(self.follow_health())]

    async def probe(self, member: int, kind: str, line: str, body: str) -> None:
        answers, began, sent = self.answers, self.began, time.monotonic()
        try:
            status, text = await asyncio.wait_for(send(member, line, body), self.timeout_s)
            if status != "200":
                error = json.loads(text)
                status = f"{status} {error.get('error', error)} {error.get('outcome', '')}"
        except TimeoutError:
            status = "no answer"
        except OSError as error:
            status = type(error).__name__
        took = time.monotonic() - sent
        if status != "200" or took > SLOW_S:
            speed = "slow" if took > SLOW_S else "prompt"
            answers[f"member {member}, {kind}: {speed} {status}"].append((sent - began, took))

    async def send_requests(self) -> None:
        async with asyncio.TaskGroup() as probes:
            while True:
                for member in (1, 3):
                    for kind, (line, body) in requests().items():
                        probes.create_task(self.probe(member, kind, line, body))
                await asyncio.sleep(INTERVAL_S)

    async def follow_health(self) -> None:
        last = ""
        while True:
            try:
                status, text = await send(1, "GET /health")
                health = json.loads(text)
                peers = [peer["state"] for peer in health.get("peers", [])]
                state = f"member 1 reports {status} {health['status']}, and its peers as {peers}"
            except OSError:
                state = "member 1 does not listen"
            if state != last:
                self.note(state)
            last = state
            await asyncio.sleep(INTERVAL_S)

    def step(self, title: str) -> None:
        """Prints the answers of the step that ends, and begins the next."""
        for answer, times in sorted(self.answers.items()):
            sent, took = zip(*times, strict=True)
            print(
                f"  {answer}: {len(times)} sent from {min(sent):.1f} to {max(sent):.1f} s,"
                f" took {min(took):.2f} to {max(took):.2f} s"
            )
        print(title, flush=True)
        self.answers = defaultdict(list)
        self.began = time.monotonic()


def nft(rules: str) -> None:
    subprocess.run(["nft", "-f", "-"], input=rules, text=True, check=True)


async def killed(case: Case) -> None:
    await case.open()
    case.step("member 3 is killed")
    case.nodes[3].kill()
    await asyncio.sleep(10)
    case.step("it starts again")
    case.start(3)
    await case.wait_until_well()


async def frozen(case: Case) -> None:
    await case.open()
    case.step("member 3 is frozen")
    case.nodes[3].process.send_signal(signal.SIGSTOP)
    await asyncio.sleep(15)
    case.step("it continues")
    case.nodes[3].process.send_signal(signal.SIGCONT)
    await case.wait_until_well()


async def lost_disk(case: Case) -> None:
    await case.open()
    case.step("member 3 starts on an empty directory")
    case.nodes[3].kill()
    shutil.rmtree(case.home / "3")
    case.start(3)
    await asyncio.sleep(6)
    case.step("it is replaced")
    await case.run(f"cluster replace {NAMES[3]} -at {NAMES[1]}")
    await case.wait_until_well()


async def full_disk(case: Case) -> None:
    disks = {case.home / str(member): size for member, size in {1: "200m", 2: "200m", 3: "120m"}.items()}
    for disk, size in disks.items():
        disk.mkdir()
        await command("mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(disk))
        case.stack.callback(subprocess.run, ["umount", str(disk)], check=True)
    await case.open()
    for member in (3, 1):
        case.step(f"puts fill the disk of member {member}")
        while (await send(member, "GET /health"))[0] == "200":
            await send(1, f"PUT /kv/large/{random.getrandbits(64):x}", os.urandom(50_000).hex())
        case.note("it is full")
        await asyncio.sleep(8)
    case.step("the disks are enlarged")
    for disk in disks:
        await command("mount", "-o", "remount,size=1g", str(disk))
    await case.wait_until_well()


async def partition(case: Case) -> None:
    await case.open()
    case.step("member 3 is cut off from the others")
    nft(CUT_LINKS)
    await asyncio.sleep(15)
    case.step("the partition ends")
    nft(MEND_LINKS)
    await case.wait_until_well()


async def lost_majority(case: Case) -> None:
    await case.open()
    case.step("members 2 and 3 are killed")
    case.nodes[2].kill()
    case.nodes[3].kill()
    await asyncio.sleep(6)
    case.step("member 2 starts again")
    case.start(2)
    await asyncio.sleep(6)
    case.step("member 2 is lost too, and member 1 forms the cluster anew")
    case.nodes[2].kill()
    await asyncio.to_thread(case.nodes[1].stop)
    case.start(1, "-reform", "-peers", NAMES[1])
    await asyncio.sleep(6)


async def rush(case: Case) -> None:
    case.env += ["CACHE_SIZE=2MB", "DISK_LIMITS=300,125MB"]
    case.timeout_s = 1
    await case.open()
    gets = f"bench -workload get -keys {KEYS} -max-errors 100 -quiet {' '.join(NAMES.values())}"
    report = case.home / "report.json"
    await case.run(f"{gets} -c 64 -z 4s -json {report}")
    case.note(f"the capacity is {json.loads(report.read_text())['totals']['items_per_s']:.0f} gets a second")
    case.step("gets arrive at 1,200 a second, and are given up after 1 s")
    await case.run(f"{gets} -rate 1200 -t 1s -c 1400 -warmup 5s -z 10s -json {report}")
    case.note(f"in the last 10 s: {json.loads(report.read_text())['within_timeout']}")
    case.step("the rush ends")


@dataclass
class Call:
    kind: str
    began: float
    took: float = 0
    error: str = ""


class Service:
    """Makes calls at a fixed rate, each in a thread of its own, so that a slow one holds up no other."""

    def __init__(self, language: str) -> None:
        sys.path += [str(ROOT / path) for path in ["clients/python", "target/python-packages", "tests/cluster/clients"]]
        self.module = importlib.import_module("kvstore")
        drivers = importlib.import_module("drivers")
        kind = self.module.Client if language == "python" else getattr(drivers, f"{language.title()}Client")
        self.new_client = partial(kind, list(NAMES.values()))
        self.kv = self.new_client()
        self.calls: list[Call] = []
        self.is_running = True

    def run(self, calls_per_s: int) -> None:
        began = time.monotonic()
        with ThreadPoolExecutor(calls_per_s * FAULT_S) as threads:
            for number in count():
                time.sleep(max(0, began + number / calls_per_s - time.monotonic()))
                if not self.is_running:
                    break
                threads.submit(self.call, number)

    def call(self, number: int) -> None:
        new = f"new/{number}"
        read = ("get", lambda: self.kv.get(f"bench:{random.randrange(KEYS):08}"))
        mix: list[tuple[str, Callable[[], Any]]] = [
            read,
            ("put", lambda: self.kv.put(new, "1")),
            read,
            ("increment", lambda: self.kv.incr("counter")),
            read,
            ("conditional put", lambda: self.kv.put(new, "1", condition="absent")),
            read,
            ("transaction", lambda: self.kv.transaction(*({"key": key, "by": 1} for key in REPEATED["transaction"]))),
        ]
        kind, action = mix[number % len(mix)]
        if number % CALLS_PER_NEW_CLIENT == 0:
            kind, action = "put of a new client", lambda: self.put_once(new)
        call = Call(kind, time.monotonic())
        try:
            action()
        except self.module.Error as error:
            call.error = f"{type(error).__name__} {error.code or ''}".strip()
        call.took = time.monotonic() - call.began
        self.calls.append(call)

    def put_once(self, key: str) -> None:
        kv = self.new_client()
        try:
            kv.put(key, "1")
        finally:
            kv.close()

    def report(self, faults: list[float]) -> None:
        for kind in sorted({call.kind for call in self.calls}):
            calls = [call for call in self.calls if call.kind == kind]
            print(f"  {kind}: {len(calls)} calls, the slowest took {max(call.took for call in calls):.2f} s")
            offsets: dict[str, list[float]] = defaultdict(list)
            for call in calls:
                if call.error or call.took > DEADLINE_S:
                    offsets[call.error or "late"].append(min((call.began - at for at in faults), key=distance))
            for outcome, times in sorted(offsets.items()):
                print(f"    {outcome}: {len(times)}, begun {min(times):.2f} to {max(times):.2f} s into a fault")
        repeated = [call for call in self.calls if call.kind in REPEATED]
        times = sorted(call.took for call in repeated if any(-call.took < call.began - at < ONSET_S for at in faults))
        p99 = times[len(times) * 99 // 100]
        print(f"  repeated writes under way as a fault began: {len(times)}, of which 99 % took up to {p99:.2f} s")

    def check(self) -> None:
        is_exact = True
        for kind, counters in REPEATED.items():
            errors = [call.error for call in self.calls if call.kind == kind]
            is_exact &= not any(errors)
            for counter in counters:
                value = int(self.kv.get(counter).value)
                print(f"  {counter} is {value}, after {len(errors)} calls")
                is_exact &= value == len(errors)
        if not is_exact:
            sys.exit("a write that the client repeats has failed, or a counter is not exact")


def distance(offset_s: float) -> float:
    """Returns how far a moment is from the middle of a fault, given how long after its start it is."""
    return abs(offset_s - FAULT_S / 2)


async def faults_under(language: str, case: Case) -> None:
    await case.load()
    service = Service(language)
    running = asyncio.create_task(asyncio.to_thread(service.run, case.calls_per_s))
    faults = []
    try:
        await asyncio.sleep(DEADLINE_S)
        for node in case.nodes.values():
            node.process.send_signal(signal.SIGSTOP)
            faults.append(time.monotonic())
            await asyncio.sleep(FAULT_S)
            node.process.send_signal(signal.SIGCONT)
            await asyncio.sleep(FAULT_S)
        for member in PORTS:
            faults.append(time.monotonic())
            case.nodes[member].kill()
            await asyncio.sleep(FAULT_S)
            case.start(member)
            await asyncio.sleep(FAULT_S)
    finally:
        service.is_running = False
    await running
    service.report(faults)
    service.check()


def build_drivers(cases: list[str]) -> None:
    """Builds the drivers that these cases need, and names them in the environment, where drivers.py looks."""
    if "go" in cases:
        os.environ["GO_DRIVER"] = f"{ROOT}/target/go-driver"
        flags = ["-vet=off", "-buildvcs=false", "-c", "-o", os.environ["GO_DRIVER"]]
        subprocess.run(["go", "test", *flags], cwd=ROOT / "clients/go", check=True)
    if "rust" in cases:
        os.environ["RUST_DRIVER"] = f"{ROOT}/target/rust-client/debug/examples/driver"
        flags = ["--locked", "--example=driver", f"--target-dir={ROOT}/target/rust-client"]
        settings = os.environ | {"CARGO_PROFILE_DEV_DEBUG": "false"}
        subprocess.run(["cargo", "build", *flags], cwd=ROOT / "clients/rust", env=settings, check=True)


async def command(*words: str) -> None:
    await asyncio.to_thread(subprocess.run, words, check=True)


CASES: dict[str, Callable[[Case], Awaitable[None]]] = {
    case.__name__: case for case in (killed, frozen, lost_disk, full_disk, partition, lost_majority, rush)
}
CASES |= {language: partial(faults_under, language) for language in LANGUAGES}


async def run_case(program: str, name: str, calls_per_s: int) -> None:
    print(f"== {name}")
    with contextlib.ExitStack() as stack:
        case = Case(program, calls_per_s, stack)
        await CASES[name](case)
        await asyncio.sleep(3)
        case.step("")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"{', '.join(CASES)}; by default all")
    parser.add_argument("-rate", type=int, default=200, help="the calls a second of a client's case; by default 200")
    parser.add_argument("-inside", action="store_true", help=argparse.SUPPRESS)
    flags = parser.parse_args()
    if unknown := set(flags.cases) - set(CASES):
        parser.error(f"there is no case {unknown.pop()}")
    if not flags.inside:
        build_drivers(flags.cases or list(CASES))
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, "-B", *sys.argv, "-inside"])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    nft(MARK_LINKS)
    for name in flags.cases or CASES:
        asyncio.run(run_case(flags.program, name, flags.rate))


if __name__ == "__main__":
    main()
