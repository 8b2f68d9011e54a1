"""The rows large4k, large32k, large64k and large1m: the rate and the write amplification of large values."""

import re
import shutil
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import valkey
from kvstore_nodes import on_server_core
from processes import SERVER_CORE, Failed, Process, bytes_written, last_line, running, wait_until_idle
from results import Results, at_least, at_most, print_table, say
from settings import Settings

# So many keys that almost none is written twice.
KEYS = 2_000_000_000
# Compaction counts as finished after this long without a write.
QUIET_S = 1.0
BLOB_FILES = "RocksDB, blob files"


@dataclass(frozen=True)
class Load:
    name: str
    value_bytes: int
    writers: int

    def writes(self, settings: Settings) -> int:
        """Returns the number of writes, which is a multiple of the number of writers."""
        return max(1, (settings.large_mb << 20) // self.value_bytes // self.writers) * self.writers

    def figures(self) -> tuple[str, str]:
        title = f"{self.name}, {self.writers} writers"
        return f"{title}: MB/s", f"{title}: bytes written per byte"


LOADS = {
    "large4k": Load("4 KB", 4 << 10, 16),
    "large32k": Load("32 KB", 32 << 10, 64),
    "large64k": Load("64 KB", 64 << 10, 16),
    "large1m": Load("1 MB", 1 << 20, 16),
}

# Writes a load to a new store. Returns the writes per second, and the bytes sent to the disk.
Writer = Callable[[Settings, Load], tuple[float, int]]


def written_when_idle(process: Process) -> int:
    wait_until_idle([process], QUIET_S)
    return bytes_written(process)


def write_kvstore(program: str, settings: Settings, load: Load) -> tuple[float, int]:
    with on_server_core(settings, program, env=[f"MEMTABLE_SIZE={settings.memtable_mb}MB"]) as [node]:
        # A new node preallocates files, which is no cost of the values.
        wait_until_idle([node.process])
        at_start = bytes_written(node.process)
        run = node.bench(
            f"-workload put -keys {KEYS} -key-format bench:{{seq:10}} -value-size {load.value_bytes}"
            f" -c {load.writers} -n {load.writes(settings)}"
        )
        return run.requests_per_s, written_when_idle(node.process) - at_start


def write_valkey(name: str, settings: Settings, load: Load) -> tuple[float, int]:
    with valkey.server(settings, name) as server:
        flags = f"-t set -r {KEYS} -d {load.value_bytes} -c {load.writers} -n {load.writes(settings)}"
        return server.bench(flags.split()).requests_per_s, written_when_idle(server.process)


def write_rocksdb(extra_flags: str, settings: Settings, load: Load) -> tuple[float, int]:
    # The step `waitforcompaction` keeps the process alive. It polls only every 5 to 10 s, so the end of compaction is
    # detected as for the other stores. Repeating the step prevents an exit before that.
    flags = (
        f"--db=db --benchmarks=fillrandom,waitforcompaction,waitforcompaction --sync --num={KEYS} --key_size=16"
        f" --value_size={load.value_bytes} --threads={load.writers} --writes={load.writes(settings) // load.writers}"
        f" --write_buffer_size={settings.memtable_mb << 20} --bloom_bits=10 --compression_type=none"
        f" --use_direct_reads --use_direct_io_for_flush_and_compaction {extra_flags}"
    )
    with tempfile.TemporaryDirectory(dir=settings.dir) as home:
        log = Path(home, "log")
        with running([*SERVER_CORE, "db_bench", *flags.split()], log) as process:
            while not (found := re.search(r"fillrandom +: .* ([\d.]+) seconds (\d+) operations", log.read_text())):
                if process.poll() is not None:
                    raise Failed(f"db_bench has exited without a result: {last_line(log)}")
                time.sleep(0.1)
            if int(found[2]) != load.writes(settings):
                raise Failed(f"db_bench did {found[2]} of {load.writes(settings)} writes")
            return int(found[2]) / float(found[1]), written_when_idle(process)


def writers(settings: Settings) -> dict[str, Writer]:
    found: dict[str, Writer] = {name: partial(write_kvstore, path) for name, path in settings.builds().items()}
    if shutil.which("db_bench"):
        found["RocksDB"] = partial(write_rocksdb, "")
        found[BLOB_FILES] = partial(write_rocksdb, "--enable_blob_files --enable_blob_garbage_collection")
    else:
        say("skipped: db_bench is not installed")
    if name := valkey.installed():
        found[name] = partial(write_valkey, name)
    return found


def lines_of(results: Results, load: Load) -> list[tuple[str, str]]:
    rate, amplification = load.figures()
    if load.value_bytes < 16 << 10:
        speedup = results.ratio(("kvstore", rate), ("old", rate))
        return [(rate, at_least("kvstore / old", speedup, 2)), (amplification, "")]
    return [
        (rate, at_least("kvstore / blob files", results.ratio(("kvstore", rate), (BLOB_FILES, rate)), 1.5)),
        (amplification, at_most("bytes", results.median("kvstore", amplification), 2.4)),
    ]


def run(settings: Settings, results: Results) -> None:
    loads = [load for row, load in LOADS.items() if row in settings.rows]
    servers = writers(settings)
    for load in loads * settings.large_rounds:
        rate, amplification = load.figures()
        for server, write in servers.items():
            say(f"large values: {load.name}, {server}")
            with results.measuring(server, load.figures()):
                writes_per_s, written = write(settings, load)
                stored = load.writes(settings) * load.value_bytes
                if written < stored:
                    raise Failed("the kernel has counted fewer bytes than were stored; is this file system in memory?")
                results.add(server, rate, writes_per_s * load.value_bytes / 1e6)
                results.add(server, amplification, written / stored)
    title = f"Large values, {settings.large_mb} MiB with a memtable of {settings.memtable_mb} MiB"
    print_table(title, results, list(servers), [line for load in loads for line in lines_of(results, load)])
