"""The flags of benches/compare.sh."""

import argparse
import os
import textwrap
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from results import say

EXIT_USAGE = 2
JOBS_MIN = 100

GROUPS = {
    "cluster": [
        *(f"cluster{row}" for row in ("get", "scan", "put", "txn", "cas")),
        *(f"clusterfar{row}" for row in ("put", "txn", "txns", "update", "cas")),
    ],
    "ycsb": ["ycsbload", "ycsba", "ycsbb", "ycsbc", "ycsbp99"],
    "cloud": ["clouduniform", "cloudycsb", "cloudactive", "cloudbackground"],
    "deep": ["deepbytes", "deeprate"],
    "reads": ["get64", "get16x", "mget1", "scan", "defaultget"],
    "writes": ["put64", "put1", "batch", "defaultput"],
    "memory": ["reads", "writes"],
    "queue": ["queue1", "queue3"],
    "newest": ["newest1", "newest3"],
    "large": ["large4k", "large32k", "large64k", "large1m"],
    "mixed": ["mixscan", "mixbatch", "mixlargest"],
    "history": ["histput", "histbatch", "histget"],
    "counter": ["counter1", "counter3"],
    "txn": ["txn3", "txn3one", "transfer3"],
    "hot": ["get64", "put64", "get16x"],
    "prefix": ["prefixget", "prefixesget", "prefixbatch", "prefixesbatch"],
    "search": ["prefix", "get16x", "tableget", "mget3", "histbatch"],
    "workloads": ["queue", "newest", "large", "mixed", "hot"],
    "none": [],
}

# The default and the meaning of each flag that takes a number.
SIZES = {
    "rounds": (3, "repetitions of each measurement; scaling takes at least 11"),
    "seconds": (3, "length of one measurement"),
    "jobs": (1_000_000, "queue, newest: keys, of which all but one in a thousand are deleted"),
    "wait": (60, "queue: seconds from the deletions to the later scans"),
    "large-mb": (2048, "large: MiB of values that each store is given"),
    "memtable-mb": (64, "large: MiB of the memtable of kvstore and RocksDB"),
    "large-rounds": (1, "large: repetitions, in place of -rounds"),
    "ycsb-mb": (3000, "ycsb: MB of values that each store is given"),
    "memory-mb": (512, "ycsb: MiB of memory for each store, including the page cache"),
    "ycsb-seconds": (10, "ycsb: length of one turn, in place of -seconds"),
    "ycsb-write-mb": (900, "ycsb: A and B take turns until they have written this many MB, for several compactions"),
    "ycsb-max-seconds": (1800, "ycsb: A and B end early for a store that has had this much time"),
    "deep-memtables": (1000, "deepbytes: the data, in memtables of 256 KB"),
    "deep-mb": (15_000, "deeprate: MB of values that each store is given"),
    "deep-seconds": (300, "deeprate: length of the PUTs after the load"),
    "cloud-seconds": (30, "cloud: length of one measurement, in place of -seconds"),
    "cloud-percent": (100, "cloud: scales data and fixed rates, for a smoke test"),
    "timeout": (60, "seconds after which a request has failed"),
}


@dataclass(frozen=True)
class Settings:
    """`dir` takes the servers' data, and `rows` are those to run. The other fields are the flags of the same names."""

    dir: Path
    rows: list[str]
    publish: Path | None
    results: Path
    bin: str
    old: str
    bare: str
    kvrocks: list[str]
    rounds: int
    seconds: int
    jobs: int
    wait: int
    large_mb: int
    memtable_mb: int
    large_rounds: int
    ycsb_mb: int
    memory_mb: int
    ycsb_seconds: int
    ycsb_write_mb: int
    ycsb_max_seconds: int
    deep_memtables: int
    deep_mb: int
    deep_seconds: int
    cloud_seconds: int
    cloud_percent: int
    timeout: int

    def builds(self) -> dict[str, str]:
        """Returns the path of each kvstore program by its name in the tables."""
        return {"kvstore": self.bin, "old": self.old} if self.old else {"kvstore": self.bin}

    def flags(self) -> str:
        """Returns the flags on which the figures depend, without those that have their defaults."""
        values = {name: getattr(self, name.replace("-", "_")) for name in SIZES if name != "timeout"}
        sizes = [f"-{name} {value}" for name, value in values.items() if value != SIZES[name][0]]
        return " ".join(sizes + [f"-kvrocks {setting}" for setting in self.kvrocks])


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def existing(text: str) -> Path:
    return Path(text).resolve(strict=True)


def program(text: str) -> str:
    return str(existing(text)) if text else ""


def selected(parser: argparse.ArgumentParser, flag: str, text: str | None, known: list[str]) -> list[str]:
    """Returns the names that a flag lists, or all known names without the flag."""
    names = text.split(",") if text else known
    if not set(names) <= set(known):
        parser.error(f"{flag} takes any of {', '.join(known)}")
    return names


def expanded(names: Sequence[str]) -> list[str]:
    """Replaces each group with its rows."""
    rows = []
    for name in names:
        rows += expanded(GROUPS[name]) if name in GROUPS else [name]
    return rows


def new_parser(all_rows: Sequence[str]) -> argparse.ArgumentParser:
    rows = textwrap.fill(", ".join(all_rows), 100, initial_indent="  ", subsequent_indent="  ")
    groups = [f"  {name:10} {', '.join(members) or 'no row'}" for name, members in GROUPS.items()]
    parser = argparse.ArgumentParser(
        prog="benches/compare.sh",
        usage="%(prog)s [flags]; -help lists them",
        epilog="\n".join(["rows:", rows, "", "groups:", *groups]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        add_help=False,
    )
    add = parser.add_argument
    add("-help", "--help", "-h", action="store_true", help=argparse.SUPPRESS)
    add("-only", metavar="get64,put64", help="rows or groups of rows to run; all but cluster and cloud by default")
    add("-publish", metavar=".", type=existing, help="run the published rows, and write the pages below this folder")
    add("-results", metavar="FILE", type=Path, help="where samples are appended; a new file in target by default")
    add("-bin", metavar="PATH", type=program, default="", help="the kvstore to measure; built by default")
    add("-old", metavar="PATH", type=program, default="", help="a second kvstore, measured beside the first")
    add("-bare", metavar="PATH", type=program, default="", help="a build of benches/bare.rs; built by default")
    add("-kvrocks", metavar="NAME=VALUE", action="append", default=[], help="a setting of Kvrocks; may be repeated")
    for name, (default, meaning) in SIZES.items():
        add(f"-{name}", metavar=str(default), type=positive, default=default, help=meaning)
    return parser


def parse(folder: Path, all_rows: list[str], published_rows: list[str]) -> Settings:
    parser = new_parser(all_rows)
    flags = parser.parse_args()
    if flags.help:
        parser.exit(EXIT_USAGE, parser.format_help())
    if flags.jobs < JOBS_MIN:
        parser.error(f"-jobs must be at least {JOBS_MIN}")
    if flags.publish and not os.access(flags.publish / "docs/performance.md", os.W_OK):
        parser.error(f"cannot write {flags.publish}/docs/performance.md")

    rows = published_rows if flags.publish else [row for row in all_rows if row not in expanded(["cluster", "cloud"])]
    if flags.only is not None:
        rows = expanded(flags.only.split(","))
        # The row put1a splits the time of put1 into the shares of client, server and disk.
        if "put1" in rows and not flags.publish:
            rows.append("put1a")
        if any(row in rows for row in GROUPS["ycsb"]):
            rows.append("ycsbload")
    for row in rows:
        if row not in all_rows:
            say(f"skipped: there is no row '{row}'")
    flags.results = flags.results or folder.parent / time.strftime("compare-%Y%m%d-%H%M%S.jsonl")
    del flags.help, flags.only
    return Settings(dir=folder, rows=rows, **vars(flags))
