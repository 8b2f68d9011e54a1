"""The settings of a run, as benches/compare.sh passes them on."""

import argparse
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Settings:
    """The usage text of benches/compare.sh describes the fields."""

    dir: Path
    bin: str
    old: str
    rows: list[str]
    rounds: int
    seconds: int
    jobs: int
    wait: int
    timeout: int
    large_mb: int
    large_rounds: int
    memtable_mb: int

    def builds(self) -> dict[str, str]:
        """Returns the path of each kvstore program by its name in the tables."""
        return {"kvstore": self.bin, "old": self.old} if self.old else {"kvstore": self.bin}


def parse() -> Settings:
    parser = argparse.ArgumentParser(prog="benches/compare.sh", usage=argparse.SUPPRESS)
    parser.add_argument("-dir", type=Path, required=True)
    parser.add_argument("-bin", required=True)
    parser.add_argument("-old", required=True)
    parser.add_argument("-rows", nargs="+", required=True)
    for name in ["rounds", "seconds", "jobs", "wait", "timeout", "large-mb", "large-rounds", "memtable-mb"]:
        parser.add_argument(f"-{name}", type=int, required=True)
    return Settings(**vars(parser.parse_args()))
