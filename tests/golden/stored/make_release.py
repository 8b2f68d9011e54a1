# Packs what is kept of every release: a data directory, backups of each kind, and work that a crash has interrupted.
#
#     python3 make_release.py PROGRAM FOLDER [NAME..]       for example: make_release.py kvstore release-0.18.0
#
# It has the same needs as make.py, whose code it shares.
import glob
import http.client
import io
import itertools
import json
import random
import shutil
import signal
import struct
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import make
from make import DELETED, PORTS, Client, Node, certain, found, members, text, until

# The last value of each key.
Wanted = dict[bytes, bytes | None]
# A description, and the lines of the listing.
Fixture = tuple[str, list[str]]

NAMES = [f"localhost:{port}" for port in PORTS]
PAGE_BYTES = 4096
POPULAR_KEY = b"group:popular"


def run(*words: str) -> bytes:
    """Runs a command of the program, and returns its output."""
    return subprocess.run([make.PROGRAM, *words], check=True, stdout=subprocess.PIPE, env={}).stdout


def has_transactions() -> bool:
    version = run("-version").split()[1]
    return tuple(map(int, version.split(b"."))) >= (0, 10)


def read_json(path: str) -> Any:
    """Reads a file that is a line of JSON with a checksum."""
    return json.loads(Path(path).read_text().splitlines()[0])


def write(port: int, rows: Wanted, query: str = "") -> Wanted:
    client = Client(port)
    for key, value in rows.items():
        client.write(key, value, query)
    return rows


def fill(port: int) -> Wanted:
    """Writes rows of all kinds, which take less space than those of `make.fill`."""
    rng = random.Random(30)
    wanted: Wanted = {b"row:%03d" % at: text(rng, 24) for at in range(100)}
    Client(port).batch(wanted)
    wanted |= write(port, {b"large:%d" % at: text(rng, 30) * 700 for at in range(5)})
    wanted |= write(port, {b"empty": b"", b"binary": rng.randbytes(64), "control\0\n/ +é".encode(): "Grüße".encode()})
    wanted |= write(port, {b"row:%03d" % at: b"written again" for at in range(0, 100, 14)})
    wanted |= write(port, {b"row:%03d" % at: DELETED for at in range(0, 100, 10)} | {b"large:3": DELETED})
    fields = dict(itertools.islice(wanted.items(), 1, 25))
    make.add_fields(port, fields)
    wanted |= fields
    if has_transactions():
        items: Wanted = dict.fromkeys([b"txn:a", b"txn:b", b"txn:c"], b"by a transaction")
        Client(port).batch(items, "/txn")
        wanted |= items
    return wanted


def one_named(place: str) -> Fixture:
    with tempfile.TemporaryDirectory() as source:
        node = Node(source, {"KVSTORE_SHARDS": "2"})
        lines = found(node.port, certain(fill(node.port)))
        run("backup", "nightly", NAMES[0])
        node.end(signal.SIGTERM)
        shutil.copytree(f"{source}/data/backups/nightly", f"{place}/backup")
    return "a backup by name of one node with two shards", lines


def one_incremental(place: str) -> Fixture:
    with tempfile.TemporaryDirectory() as source:
        # No compaction may rewrite the tables that the two backups are to share.
        node = Node(source, {"KVSTORE_SHARDS": "1", "MAX_L0_FILES": "8"})
        wanted = fill(node.port)
        make.write_listing("one-incremental-past", "the earlier backup", found(node.port, certain(wanted)))
        run("backup", "-into", f"{place}/backups", NAMES[0])
        wanted |= write(node.port, {b"row:002": DELETED, b"row:010": b"back", b"large:0": b"small", b"later": b"new"})
        lines = found(node.port, certain(wanted))
        run("backup", "-into", f"{place}/backups", NAMES[0])
        node.end(signal.SIGTERM)
    return "the later of two backups by -into of one node", lines


def stop(nodes: list[Node]) -> None:
    for node in nodes:
        node.end(signal.SIGTERM)


def three_named(place: str) -> Fixture:
    with tempfile.TemporaryDirectory() as source:
        nodes = members(source, {"CLUSTER_REPLICATION_FACTOR": "2"})
        lines = found(PORTS[0], certain(fill(PORTS[0])))
        run("backup", "nightly", *NAMES)
        stop(nodes)
        for member in "123":
            shutil.copytree(f"{source}/{member}/data/backups/nightly", f"{place}/backups/{member}")
    return "a backup by name of each of three members with two copies of each key", lines


def three_folder(place: str) -> Fixture:
    with tempfile.TemporaryDirectory() as source:
        nodes = members(source, {})
        run("cluster", "set", "n=2", "-url", NAMES[0])
        until("two copies", lambda: all(node.metric("epoch") == 3 for node in nodes))
        lines = found(PORTS[0], certain(fill(PORTS[0])))
        run("backup", "-to", f"{place}/backup", NAMES[0])
        stop(nodes)
    return "a backup by -to of three members that had voted to change N from 3 to 2", lines


def three_stream(place: str) -> Fixture:
    with tempfile.TemporaryDirectory() as source:
        nodes = members(source, {"CLUSTER_REPLICATION_FACTOR": "2"})
        lines = found(PORTS[0], certain(fill(PORTS[0])))
        Path(f"{place}/backup").write_bytes(run("backup", "-to", "-", NAMES[0]))
        stop(nodes)
    return "a backup by -to - of three members with two copies of each key", lines


def read_prefixed(data: io.BytesIO) -> bytes:
    """Reads a varint, and as many bytes as it says."""
    length = 0
    for shift in itertools.count(0, 7):
        byte = data.read(1)[0]
        length |= (byte & 0x7F) << shift
        if byte < 0x80:
            break
    return data.read(length)


def log_bodies(path: Path) -> Iterator[bytes]:
    """Yields the bodies of the groups of a segment (src/store/format/frame.rs)."""
    segment, at = path.read_bytes(), PAGE_BYTES
    while segment[at : at + 4] == b"1PRG" and segment[at + 40 : at + 48] == segment[32:40]:
        length = 56 + struct.unpack_from("<I", segment, at + 12)[0]
        yield segment[at + 56 : at + length]
        at += length + -length % PAGE_BYTES


def logged_rows(data_dir: str) -> dict[bytes, tuple[bytes, bytes]]:
    """Returns the intent and the value of each key's last logged row with metadata (src/base/row_meta.rs)."""
    rows = {}
    for path in sorted(Path(data_dir).glob("shards/*/wal/*.wal")):
        for body in log_bodies(path):
            ops = io.BytesIO(body)
            while head := ops.read(13):
                key = read_prefixed(ops)
                row = read_prefixed(ops) if head[0] & 1 else b""
                has_metadata = head[12] & 0x80
                if has_metadata and row[0] != 192:  # 192 is a promise
                    intent_at = 1 + sum(size for flag, size in [(1, 8), (2, 8), (4, 24)] if row[0] & flag)
                    value_at = intent_at + (20 if row[0] & 16 else 0)
                    rows[key] = row[intent_at:value_at], row[value_at:]
    return rows


def has_unapplied_group(data_dir: str) -> bool:
    """True if a group of three or more is committed, and all its keys still have its intent."""
    rows = logged_rows(data_dir)
    for key, (_, record) in rows.items():
        # The grammar is in src/base/condition/record.rs.
        if key[0] != 0xFF or record[:1] != b"\2":
            continue
        transaction, entries, keys = record[1:21], io.BytesIO(record[21:]), []
        while entries.tell() < len(record) - 21:
            keys.append(read_prefixed(entries))
            read_prefixed(entries)
        *locked, last = keys
        if last == key and len(locked) > 3 and all(rows[name][0] == transaction for name in locked):
            return True
    return False


def kill_during_groups(node: Node, wanted: dict[bytes, list[bytes | None]]) -> None:
    """Each transaction writes the popular key and one of its own, with values that occur nowhere else."""
    answers = threading.Semaphore(0)
    wanted[POPULAR_KEY] = []

    def work(writer: int) -> None:
        client = Client(node.port)
        for count in itertools.count():
            key = b"group:own:%d:%d" % (writer, count)
            items = {key: b"own value of %s." % key, POPULAR_KEY: b"popular value of %s." % key}
            wanted[key] = [DELETED, items[key]]
            wanted[POPULAR_KEY].append(items[POPULAR_KEY])
            try:
                client.batch(items, "/txn")
            except (OSError, http.client.HTTPException):
                return
            wanted[key] = [items[key]]
            answers.release()

    make.kill_while_writing(node, work, answers, random.randrange(10, 30))


def one_group(place: str) -> Fixture:
    settings = {"KVSTORE_SHARDS": "2", "HISTORY": "3650d"}
    with tempfile.TemporaryDirectory() as source:
        node = Node(source, settings)
        wanted_before = fill(node.port)
        node.end(signal.SIGTERM)
        while True:
            subprocess.run(["cp", "-a", "--sparse=always", source, f"{place}/1"], check=True)
            wanted = certain(wanted_before)
            # With a large memtable, all rows of the transactions stay in the log.
            kill_during_groups(Node(f"{place}/1", settings | {"MEMTABLE_SIZE": "4MB"}), wanted)
            if has_unapplied_group(f"{place}/1/data"):
                break
            shutil.rmtree(f"{place}/1")
    with make.opened_copy(place) as opened:
        lines = found(opened.port, wanted)
    return "one node with HISTORY=3650d, ended by SIGKILL between the commit of a group and its first apply", lines


def updated(lines: list[str], newer: list[str]) -> list[str]:
    """Replaces some lines of a listing."""
    return list({line.split()[0]: line for line in lines + newer}.values())


def three_pulling(place: str) -> Fixture:
    def progress() -> Any:
        return read_json(f"{place}/3/data/EPOCH")["handed"]["0"]

    # A piece ends after four full tables, so the values must stay in tables.
    settings = {"KVSTORE_SHARDS": "1", "MOVE_RATE": "50KB", "BLOB_THRESHOLD": "off"}
    nodes = members(place, settings)
    wanted = fill(PORTS[0])
    # These make several pieces, and compress to almost nothing.
    wanted |= write(PORTS[0], {b"bulk:%02d" % at: b"%02d" % at * 25_000 for at in range(40)}, "?w=3")
    lines = found(PORTS[0], certain(wanted))
    nodes[2].end(signal.SIGKILL)
    shutil.rmtree(f"{place}/3")
    nodes[2] = Node(f"{place}/3", settings | {"KVSTORE_PEERS": ",".join(NAMES)}, PORTS[2])
    run("cluster", "replace", NAMES[2], "-detach", "-url", NAMES[0])
    until("the third pulls", lambda: nodes[2].metric("pulled_bytes") > 0 and progress()["after"])
    # Both a part that is pulled and one that is not get newer rows.
    newer: Wanted = {b"bulk:00": DELETED, b"bulk:01": b"new", b"bulk:38": DELETED, b"bulk:39": b"new"}
    lines = updated(lines, found(PORTS[0], certain(write(PORTS[0], newer))))
    for node in reversed(nodes):
        node.end(signal.SIGKILL)
    assert b"bulk:01" <= bytes(progress()["after"]) < b"bulk:38" and not progress()["is_done"], progress()
    return "three members with three copies; the third has lost its disk and pulled a part; ended by SIGKILL", lines


def three_growing(place: str) -> Fixture:
    def start(at: int, count: int) -> Node:
        settings = {"KVSTORE_PEERS": ",".join(NAMES[:count]), "CLUSTER_REPLICATION_FACTOR": "1", "KVSTORE_SHARDS": "2"}
        return Node(f"{place}/{at + 1}", settings, PORTS[at])

    nodes = [start(at, 2) for at in range(2)]
    until("two members", lambda: all(node.health() == "ok" for node in nodes))
    lines = found(PORTS[0], certain(fill(PORTS[0])))
    stop(nodes)
    first, second = (start(at, 3) for at in range(2))
    until("both owe rows", lambda: first.metric("dirty_slices") > 0 and second.metric("dirty_slices") > 0)
    second.end(signal.SIGKILL)
    third = start(2, 3)
    until("the first has handed over", lambda: first.metric("dirty_slices") == 0)
    third.end(signal.SIGTERM)
    exported = run("export", "-q", "-partial", "-prefix", "row:", "-dir", f"{place}/3/data").splitlines()
    deleted, changed = (json.loads(line)["key"] for line in exported[:2])
    # The first member keeps stale rows of these two keys.
    third = start(2, 3)
    until("the third has met the first", lambda: third.health() == "degraded")
    assert Client(third.port).ask("DELETE", f"/kv/{deleted}")[0] == 200
    assert Client(third.port).ask("PUT", f"/kv/{changed}", b"after the move")[0] == 200
    lines = updated(lines, [f"{deleted} deleted\n", *found(third.port, {changed.encode(): [b"after the move"]})])
    for node in [first, third]:
        node.end(signal.SIGKILL)
    assert "lacks" in read_json(f"{place}/3/data/MEMBERS")
    assert not glob.glob(f"{place}/*/data/EPOCH")
    return "two members with N = 1 and a third by -peers, to which only the first has handed over", lines


if __name__ == "__main__":
    backups = [one_named, one_incremental, three_named, three_folder, three_stream]
    make.main([make.one_killed, *backups, one_group, three_pulling, three_growing])
