"""rust_examples.py FOLDER NODES: runs the programs of clients/rust/examples, which were built into FOLDER.

It also runs those tests of the Rust client that need nodes.
"""

import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from queue import SimpleQueue

from kvstore import Client, UnknownOutcome
from servers import Relay, running

FOLDER, NODES = sys.argv[1], sys.argv[2].split(",")
TIME_LIMIT_SECONDS = 280
kv = Client(NODES, timeout=2, retry_for=120)


def control(action, node):
    print(action, node, flush=True)
    input()


def stock_up(product, pieces):
    while True:
        with suppress(UnknownOutcome):
            return kv.put(f"stock/{product}", str(pieces))


def order(nodes, product, order_id):
    """Returns what the program has printed."""
    command = [f"{FOLDER}/order", ",".join(nodes), product, order_id]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout


def tests_that_need_nodes():
    settings = {"KVSTORE_TEST_NODES": ",".join(NODES), "CARGO_TARGET_DIR": str(Path(FOLDER).parents[1])}
    command = ["cargo", "test", "--locked", "--test", "real_nodes", "--", "--ignored", "--test-threads=4"]
    crate = Path(__file__).parents[3] / "clients/rust"
    subprocess.run(command, cwd=crate, env=os.environ | settings, stdout=sys.stderr, check=True)


def orders():
    stock_up("last", 1)
    with running(Relay(NODES[0])) as relay:
        relay.answers_to_lose = 1
        assert order([relay.name], "last", "first") == "placed\n" and relay.answers_to_lose == 0
    assert order(NODES, "last", "second") == "sold out\n"
    stock_up("last", 1)
    assert [order(NODES, "last", name) for name in ["first", "second"]] == ["placed\n", "sold out\n"]
    assert kv.get("stock/last").value == b"1"

    stock_up("book", 10)
    order_ids = [f"book{number // 2}" for number in range(30)]
    with ThreadPoolExecutor(6) as pool:
        printed = pool.map(lambda order_id: order(NODES, "book", order_id), order_ids)
        control("kill", 0)
        printed = list(printed)
    control("start", 0)
    placed = {row.key.removeprefix("purchases/") for row in kv.scan("purchases/book")}
    assert printed == ["placed\n" if order_id in placed else "sold out\n" for order_id in order_ids], printed
    assert len(placed) == 10 and kv.get("stock/book").value == b"0"


def leaders(stack):
    lines = SimpleQueue()
    tokens = []

    def forward(candidate):
        for line in candidate.stdout:
            lines.put((candidate, *line.split()))

    def next_leader():
        while len(line := lines.get()) < 3:
            pass
        tokens.append(line[2])
        return line[0]

    for _ in range(2):
        candidate = subprocess.Popen([f"{FOLDER}/leader", ",".join(NODES)], stdout=subprocess.PIPE, text=True)
        stack.callback(candidate.kill)
        threading.Thread(target=forward, args=[candidate], daemon=True).start()

    paused = next_leader()
    paused.send_signal(signal.SIGSTOP)
    while (successor := next_leader()) is paused:
        pass
    assert tokens == sorted(set(tokens)), tokens
    paused.send_signal(signal.SIGCONT)
    while lines.get() != (paused, "following"):
        pass
    successor.kill()
    while next_leader() is not paused:
        pass
    assert tokens == sorted(set(tokens)), tokens

    # Whichever node is frozen, the lease is written again.
    for node in range(len(NODES)):
        control("freeze", node)
        versions = set()
        while len(versions) < 3:
            if row := kv.get("leader"):
                versions.add(row.version)
            time.sleep(0.05)
        control("thaw", node)


signal.signal(signal.SIGALRM, lambda *_: sys.exit("the time limit is over"))
signal.alarm(TIME_LIMIT_SECONDS)
tests_that_need_nodes()
orders()
with ExitStack() as candidates:
    leaders(candidates)
