"""The flags of cloud.py."""

import argparse
import shlex
from dataclasses import dataclass
from pathlib import Path

from settings import positive, program, selected

from cloud_volume.volume import COMMON, Limits


@dataclass(frozen=True)
class Settings:
    """`flags` has those on which the figures depend. The other fields are the flags of the same names."""

    only: list[str]
    systems: list[str]
    bin: str
    old: str
    env: list[str]
    kvrocks: list[str]
    dir: Path
    results: Path | None
    seconds: int
    percent: int
    volume_mb: int
    iops: int
    mb_per_s: int
    read_ms: float
    write_ms: float
    flags: str

    @property
    def limits(self) -> Limits:
        return Limits(self.iops, self.mb_per_s, self.read_ms, self.write_ms)

    def scaled(self, amount: int) -> int:
        return amount * self.percent // 100


def assignment(text: str) -> str:
    if "=" not in text:
        raise ValueError(text)
    return text


def changed_flags(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> str:
    """Returns the rows, and the sizes and settings that differ from their defaults."""
    words = ["-only", ",".join(flags.only)]
    for name in ("seconds", "percent", "iops", "mb_per_s", "read_ms", "write_ms"):
        if getattr(flags, name) != parser.get_default(name):
            words += [f"-{name.replace('_', '-')}", str(getattr(flags, name))]
    for name in ("env", "kvrocks"):
        for setting in getattr(flags, name):
            words += [f"-{name}", setting]
    return shlex.join(words)


def parse(rows: list[str], words: list[str]) -> Settings:
    parser = argparse.ArgumentParser(usage="%(prog)s [flags]; -help lists them", add_help=False)
    add = parser.add_argument
    add("-help", "--help", "-h", action="help", help=argparse.SUPPRESS)
    add("-only", metavar="ROW,..", help=f"any of {', '.join(rows)}; all by default")
    add("-systems", metavar="NAME,..", help="any of kvstore, old and kvrocks; all by default")
    add("-bin", metavar="PATH", type=program, default="target/release/kvstore", help="the kvstore to measure")
    add("-old", metavar="PATH", type=program, default="", help="a second kvstore, measured beside the first")
    for name, system in [("-env", "both builds"), ("-kvrocks", "Kvrocks")]:
        meaning = f"a setting of {system} that overrides the row's; may be repeated"
        add(name, metavar="NAME=VALUE", type=assignment, action="append", default=[], help=meaning)
    add("-dir", metavar="target/cloud", type=Path, default="target/cloud", help="where data sets and logs are kept")
    add("-results", metavar="FILE", type=Path, help="where samples are appended, for benches/compare.sh -publish")
    add("-seconds", metavar="10", type=positive, default=10, help="length of one measurement")
    add("-percent", metavar="100", type=positive, default=100, help="scales data and fixed rates, for a smoke test")
    add("-volume-mb", metavar="5120", type=positive, default=5120, help="MiB of the volume; further members get half")
    add("-iops", metavar="3000", type=positive, default=COMMON.iops, help="the volume's operations a second")
    add("-mb-per-s", metavar="125", type=positive, default=COMMON.mb_per_s, help="the volume's MB a second")
    add("-read-ms", metavar="0.6", type=float, default=COMMON.read_ms, help="the latency of a read")
    add("-write-ms", metavar="1", type=float, default=COMMON.write_ms, help="the latency of a write")
    flags = parser.parse_args(words)
    systems = ["kvstore", "old", "kvrocks"] if flags.old else ["kvstore", "kvrocks"]
    flags.systems = selected(parser, "-systems", flags.systems, systems)
    flags.only = selected(parser, "-only", flags.only, rows)
    flags.dir = flags.dir.resolve()
    return Settings(**vars(flags), flags=changed_flags(parser, flags))
