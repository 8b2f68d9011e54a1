"""The servers of the rows in rows.py. Each store starts with the same number of keys and size of values."""

import json
import threading
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import valkey
from kvstore_nodes import Launch, new_folder
from processes import (
    BOTH_CORES,
    SERVER_CORE,
    Failed,
    Process,
    Skipped,
    free_ports,
    http_request,
    output_of,
    require,
    running,
    rust_program,
    wait_until_listening,
)
from results import say
from settings import Settings

KEYS = 100_000
KEY_FORMAT = "bench:{seq:08}"
VALUE = "v" * 100
# A shard looks every 10 s whether it has had a write.
KEEP_ACTIVE_INTERVAL_S = 5
KEEP_ACTIVE_TIMEOUT_S = 60
# This many keys reach both shards of a node with two cores.
KEEP_ACTIVE_KEYS = 16


@dataclass(frozen=True)
class Started:
    """A server or a cluster that is ready for requests."""

    processes: list[Process]
    ports: list[int]
    key_format: str = KEY_FORMAT


def start_on_server_core(command: list[str], port: int, home: Path, stack: ExitStack) -> Started:
    process = stack.enter_context(running([*SERVER_CORE, *command], home / "log"))
    wait_until_listening(process, port, home / "log")
    return Started([process], [port])


def certificate(settings: Settings) -> tuple[Path, Path]:
    """Returns the self-signed certificate that all servers use, and its key."""
    pem, key = settings.dir / "tls.pem", settings.dir / "tls.key"
    if not pem.exists():
        require("openssl")
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=compare"
        output_of([*request.split(), "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", str(key), "-out", str(pem)])
    return pem, key


def keep_active(port: int, stack: ExitStack) -> None:
    """Writes a few keys now and then, until the stack closes.

    An idle node flushes its memtable and shrinks its log, so its figures would depend on the time between its turns.
    """
    stopped = threading.Event()
    items = [{"key": f"active{number}", "value": "yes"} for number in range(KEEP_ACTIVE_KEYS)]
    body = json.dumps({"items": items}).encode()

    def write() -> None:
        while not stopped.wait(KEEP_ACTIVE_INTERVAL_S):
            try:
                http_request(port, "POST", "/batch?consistency=all", body, KEEP_ACTIVE_TIMEOUT_S)
            except (Failed, OSError) as error:
                say(f"warning: a node may become idle: {error}")

    thread = threading.Thread(target=write)
    thread.start()
    stack.callback(thread.join)
    stack.callback(stopped.set)


@dataclass(frozen=True)
class Kvstore:
    build: str = "kvstore"
    nodes: int = 1
    # None leaves the number to the node, which may use two CPUs.
    cores: int | None = 1
    key_format: str = KEY_FORMAT
    # Settings of the nodes, each as NAME=VALUE.
    env: tuple[str, ...] = ()
    tls: bool = False
    # Whether the keys are in compressed tables instead of the memtable.
    in_tables: bool = False
    needs_io_uring: bool = False

    def start(self, settings: Settings, stack: ExitStack) -> Started:
        env = list(self.env)
        if self.tls:
            pem, key = certificate(settings)
            env += ["TLS_MODE=offer", f"TLS_CA_FILE={pem}", f"TLS_CERT_FILE={pem}", f"TLS_KEY_FILE={key}"]
        cpus = SERVER_CORE if self.cores == 1 else BOTH_CORES
        launch = Launch(settings.builds()[self.build], self.cores, env, cpus, settings.bin, settings.timeout)
        cluster = launch.start_cluster(stack, [new_folder(stack, settings.dir)] * self.nodes)
        node = cluster.nodes[0]
        if self.needs_io_uring and node.metrics().get("io_uring") != 1:
            raise Skipped("io_uring cannot be used")
        keys = f"-keys {KEYS} -key-format {self.key_format}"
        if self.in_tables:
            each_key = f"{keys} -n {KEYS} -dist sequential -pipeline 16"
            node.bench(f"{each_key} -m PUT -d {VALUE}", "/kv/{{key}}")
            node.run("compact -q")
            # Reading fills the block cache.
            node.bench(each_key, "/kv/{{key}}")
        else:
            node.bench(f"{keys} -workload get -load -n 1 -consistency all")
            keep_active(node.port, stack)
        return Started(cluster.processes, cluster.ports, self.key_format)


@dataclass(frozen=True)
class Valkey:
    """Valkey if it is installed, and otherwise Redis."""

    def start(self, settings: Settings, stack: ExitStack) -> Started:
        name = valkey.installed()
        if not name:
            raise Skipped("valkey-server is not installed")
        server = stack.enter_context(valkey.server(settings, name))
        server.load(KEYS)
        return Started([server.process], [server.port])


@dataclass(frozen=True)
class Nginx:
    """Answers every request with a constant."""

    tls: bool = False

    def start(self, settings: Settings, stack: ExitStack) -> Started:
        require("nginx")
        home = new_folder(stack, settings.dir)
        (port,) = free_ports(1)
        listen = f"listen 127.0.0.1:{port} backlog=4096"
        if self.tls:
            pem, key = certificate(settings)
            listen += f' ssl; ssl_protocols TLSv1.3; ssl_certificate "{pem}"; ssl_certificate_key "{key}"'
        configuration = home / "nginx.conf"
        configuration.write_text(f"""
            daemon off; master_process off; pid "{home}/pid"; error_log stderr;
            events {{ worker_connections 2048; }}
            http {{
                access_log off; keepalive_requests 1000000000; client_body_temp_path "{home}/bodies";
                server {{ {listen}; location / {{ return 200 "{VALUE}"; }} }}
            }}
        """)
        return start_on_server_core(["nginx", "-c", str(configuration)], port, home, stack)


@dataclass(frozen=True)
class Bare:
    """The server of benches/bare.rs. It sends one response for each recv, so it cannot serve pipelined requests."""

    def start(self, settings: Settings, stack: ExitStack) -> Started:
        program = settings.bare or rust_program("bare", settings.dir)
        (port,) = free_ports(1)
        return start_on_server_core([program, str(port)], port, new_folder(stack, settings.dir), stack)


@dataclass(frozen=True)
class Disk:
    """No server, for a client that writes to the disk itself."""

    def start(self, settings: Settings, stack: ExitStack) -> Started:
        return Started([], [])


Server = Kvstore | Valkey | Nginx | Bare | Disk
