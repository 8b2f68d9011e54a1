"""Starts and stops the measured programs, and reads what they have used from /proc."""

import contextlib
import http.client
import os
import resource
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
HOST = "127.0.0.1"
SERVER_CORE = ["taskset", "-c", "0"]
CLIENT_CORE = ["taskset", "-c", "1"]
BOTH_CORES = ["taskset", "-c", "0,1"]
START_TIMEOUT_S = 30
STOP_TIMEOUT_S = 120
IDLE_TIMEOUT_S = 600

Process = subprocess.Popen[bytes]


class Failed(Exception):
    """A request has failed or a run is incomplete, so the measurement gives no figure."""


class Skipped(Exception):
    """The machine lacks something that a measurement needs, which is no failure."""


def require(program: str) -> None:
    if not shutil.which(program):
        raise Skipped(f"{program} is not installed")


def find_installed_tools() -> None:
    """Adds Go and Valkey to PATH from where .ci/install puts them, and etcd from where fetch_etcd.sh does."""
    preferred = f"{ROOT}/target/etcd:{ROOT}/target/conda/go/bin"
    os.environ["PATH"] = f"{preferred}:{os.environ['PATH']}:{ROOT}/target/conda/sources/bin"


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server((HOST, 0))) for _ in range(count)]
        return [listener.getsockname()[1] for listener in listeners]


@contextlib.contextmanager
def running(command: Sequence[str], log: Path) -> Iterator[Process]:
    """Runs a command in the directory of its log, and kills it at the end of the block."""
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, cwd=log.parent)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def last_line(log: Path) -> str:
    lines = log.read_text(errors="replace").strip().splitlines()
    return lines[-1] if lines else "no output"


def wait_until_listening(process: Process, port: int, log: Path) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while process.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(ConnectionRefusedError), socket.create_connection((HOST, port)):
            return
        time.sleep(0.05)
    raise Failed(f"the server did not start: {last_line(log)}")


class Server:
    """A process that listens on a port. It can be restarted, and is killed when the stack closes."""

    def __init__(self, command: list[str], port: int, log: Path, stack: contextlib.ExitStack) -> None:
        self.command = command
        self.port = port
        self.log = log
        self.stack = stack

    def spawn(self, *flags: str) -> None:
        """Starts the process with these further flags, and does not wait for it."""
        if self.log.exists():
            self.log.replace(self.log.with_suffix(".previous.log"))
        self.process = self.stack.enter_context(running([*self.command, *flags], self.log))

    def start(self) -> None:
        self.spawn()
        wait_until_listening(self.process, self.port, self.log)

    def stop(self) -> None:
        self.process.terminate()
        try:
            self.process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired as error:
            raise Failed(f"the server did not stop within {STOP_TIMEOUT_S} s") from error

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def http_request(port: int, method: str, path: str, body: bytes | None, timeout_s: int) -> bytes:
    """Returns the body of a response with the status 200."""
    with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=timeout_s)) as connection:
        return exchange(connection, method, path, body)


def exchange(connection: http.client.HTTPConnection, method: str, path: str, body: bytes | None) -> bytes:
    """Does the same as `http_request` on a connection that stays open."""
    try:
        connection.request(method, path, body)
        response = connection.getresponse()
        content = response.read()
    except TimeoutError as error:
        raise Failed(f"{path}: no response within {connection.timeout} s") from error
    except http.client.HTTPException as error:
        raise Failed(f"{path}: {error!r}") from error
    if response.status != 200:
        raise Failed(f"{path}: status {response.status}: {content[:200].decode(errors='replace').strip()}")
    return content


def cpu_seconds(processes: Sequence[Process]) -> float:
    # This is the clock that clock_getcpuclockid returns. The times in /proc have steps of 10 ms.
    return sum(time.clock_gettime(~process.pid << 3 | 2) for process in processes)


def children_cpu_seconds() -> float:
    """Returns the CPU time of the programs that have run to their end."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def bytes_written(process: Process) -> int:
    """Returns the bytes that a process, and its children that have exited, have sent to the disk."""
    fields = dict(line.split(": ") for line in Path(f"/proc/{process.pid}/io").read_text().splitlines())
    return int(fields["write_bytes"])


def peak_memory_mib(process: Process) -> float:
    """Returns the largest resident size that a process has had, which does not include the page cache."""
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{process.pid}/status").read_text().splitlines())
    if "VmHWM" not in fields:
        raise Failed("the server has exited")
    return int(fields["VmHWM"].split()[0]) / 1024


def wait_until_idle(processes: Sequence[Process], quiet_s: float = 0.2) -> None:
    """Waits for a period of `quiet_s` in which the processes write nothing and use almost no CPU."""
    deadline = time.monotonic() + IDLE_TIMEOUT_S
    while time.monotonic() < deadline:
        used_s, written = cpu_seconds(processes), sum(map(bytes_written, processes))
        time.sleep(quiet_s)
        if any(process.poll() is not None for process in processes):
            raise Failed("the server has exited")
        is_busy = cpu_seconds(processes) - used_s > 0.01 + 0.05 * quiet_s
        if not is_busy and sum(map(bytes_written, processes)) == written:
            return
    raise Failed(f"the server is still busy after {IDLE_TIMEOUT_S} s")


def output_of(command: Sequence[str], exit_codes: Sequence[int] = (0,)) -> str:
    """Runs a client to its end, and returns its standard output."""
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    if ended.returncode not in exit_codes:
        raise Failed(f"the client exited with {ended.returncode}: {' '.join(ended.stderr.split())[:200]}")
    return ended.stdout


def rust_program(name: str, folder: Path) -> str:
    """Builds a file of benches that needs only the standard library, unless `folder` has it. Returns its path."""
    program = folder / name
    source = Path(__file__).parent.parent / f"{name}.rs"
    if not program.exists() or program.stat().st_mtime < source.stat().st_mtime:
        require("rustc")
        output_of(["rustc", "--edition", "2024", "-O", str(source), "-o", str(program)])
    return str(program)
