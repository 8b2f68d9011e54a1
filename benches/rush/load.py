"""The load of compare/client_rush.py for the Python client. It prints how many gets were answered in time."""

import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from multiprocessing import get_context

from kvstore import Client, Unavailable

KEYS, RATE, DEADLINE_MS, WARMUP_S, SECONDS = map(int, sys.argv[2:])
DEADLINE_S = DEADLINE_MS / 1000
THREADS = int(RATE * DEADLINE_S)
# Thousands of threads in one process would spend their time competing for the interpreter's lock.
PROCESSES = 20
# The threads need a moment to start.
STARTED_AT = time.monotonic() + 2
kv = Client([sys.argv[1]], timeout=DEADLINE_S, retry_for=DEADLINE_S)


def is_answered() -> bool:
    called_at = time.monotonic()
    try:
        row = kv.get(f"k{random.randrange(KEYS)}")
    except Unavailable:
        return False
    assert row is not None, "a key is missing"
    return time.monotonic() < called_at + DEADLINE_S


def count_answers(thread: int) -> int:
    """Makes one call in each deadline. A thread that has fallen behind does not catch up."""
    answers = 0
    due_at = STARTED_AT + thread / RATE
    while (due_at := max(due_at, time.monotonic())) < STARTED_AT + WARMUP_S + SECONDS:
        time.sleep(max(0, due_at - time.monotonic()))
        answers += is_answered() and due_at >= STARTED_AT + WARMUP_S
        due_at += DEADLINE_S
    return answers


def run_threads(process: int) -> int:
    with ThreadPoolExecutor(THREADS) as threads:
        return sum(threads.map(count_answers, range(process, THREADS, PROCESSES)))


with get_context("fork").Pool(PROCESSES) as processes:
    print(sum(processes.map(run_threads, range(PROCESSES), chunksize=1)))
