"""wallet_example.py NODES: runs two copies of docs/examples/wallet.py while members are killed and frozen."""

import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from pathlib import Path

from kvstore import Client

EXAMPLE = Path(__file__).parents[3] / "docs/examples/wallet.py"
NODES = sys.argv[1].split(",")
TIME_LIMIT_SECONDS = 280
MONEY = 100
PRICE = 3
ORDERS_PER_PHASE = 4
kv = Client(NODES, retry_for=120)


def control(action, node):
    print(action, node, flush=True)
    input()


def ask(service, line):
    host, port = service.split(":")
    with socket.create_connection((host, port)) as connection, connection.makefile() as answers:
        while True:
            connection.sendall(f"{line}\n".encode())
            if (answer := answers.readline().strip()) != "repeat":
                return answer


def wait_for(prefix, is_reached):
    lines = kv.watch(prefix)
    while not is_reached():
        next(lines)


def wait_for_bank(amount):
    wait_for("bank", lambda: (bank := kv.get("bank")) and int(bank.value) == amount)


def main(stack):
    kv.put("prices/tea", str(PRICE), "any")
    kv.incr("wallets/ann", MONEY)
    services = {}
    for _ in range(2):
        process = subprocess.Popen([sys.executable, EXAMPLE, "0", *NODES], stdout=subprocess.PIPE, text=True)
        stack.callback(process.kill)
        services[process.stdout.readline().strip()] = process

    # Each order goes to both copies at once.
    pool, order_ids, paid = stack.enter_context(ThreadPoolExecutor(2 * ORDERS_PER_PHASE)), count(), 0
    for fault, cure in [("kill", "start"), ("freeze", "thaw")]:
        for node in range(len(NODES)):
            orders = [f"ann tea {next(order_ids)}" for _ in range(ORDERS_PER_PHASE)]
            answers = [pool.submit(ask, service, order) for order in orders[1:] for service in services]
            control(fault, node)
            answers += [pool.submit(ask, service, orders[0]) for service in services]
            assert {answer.result() for answer in answers} == {"paid"}
            paid += PRICE * len(orders)
            control(cure, node)
            # The orders and their repetitions would reach the rate limit.
            kv.delete("rates/ann", "any")
    assert int(kv.get("wallets/ann").value) == MONEY - paid
    wait_for_bank(paid)

    while not (cashier := kv.leader("cashier")):
        wait_for("cashier", lambda: kv.leader("cashier"))
    services.pop(cashier).kill()
    (survivor,) = services
    kv.put("prices/cake", str(MONEY - paid), "any")
    while (answer := ask(survivor, "ann cake last")) != "paid":
        assert answer == "no such product", answer
        kv.delete("rates/ann", "any")
    assert ask(survivor, "ann tea more") == "too little money"
    wait_for_bank(MONEY)

    kv.put("rates/bob", "99", "any", ttl="1h")
    assert ask(survivor, "bob tea 1") == "too little money"
    assert ask(survivor, "bob tea 2").startswith("wait 3")


signal.signal(signal.SIGALRM, lambda *_: sys.exit("the time limit is over"))
signal.alarm(TIME_LIMIT_SECONDS)
assert len(EXAMPLE.read_text().splitlines()) < 100
with ExitStack() as running:
    main(running)
