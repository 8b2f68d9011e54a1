"""Starts a cluster of etcd with its default settings, on the servers' core."""

import shutil
from contextlib import ExitStack
from pathlib import Path

from origin import version_of
from processes import HOST, SERVER_CORE, Process, free_ports, running, wait_until_listening
from relay import Relay

# Older releases are about half as fast, which would flatter kvstore.
VERSION_MIN = (3, 5, 30)
NEEDED = f"etcd {'.'.join(map(str, VERSION_MIN))} or later, which benches/fetch_etcd.sh downloads"


def is_available() -> bool:
    parts = version_of("etcd").split(".") if shutil.which("etcd") else []
    return len(parts) == len(VERSION_MIN) and tuple(map(int, parts)) >= VERSION_MIN


def start_members(home: Path, count: int, delay_ms: float | None, stack: ExitStack) -> tuple[list[Process], list[int]]:
    """Returns the members and their ports for clients. With a delay, they reach each other through a relay.

    A member holds the first request back until the cluster has a leader.
    """
    free = free_ports(3 * count)
    ports, peer_ports = free[::3], free[1::3]
    advertised_ports = peer_ports
    if delay_ms is not None:
        advertised_ports = free[2::3]
        stack.enter_context(Relay(peer_ports, advertised_ports).running()).delay(delay_ms)
    url = f"http://{HOST}"
    cluster = ",".join(f"{port}={url}:{advertised}" for port, advertised in zip(ports, advertised_ports))
    processes = []
    for port, peer_port, advertised in zip(ports, peer_ports, advertised_ports):
        command = (
            f"etcd --name {port} --data-dir {port} --logger zap --log-level error --initial-cluster {cluster}"
            f" --listen-client-urls {url}:{port} --advertise-client-urls {url}:{port}"
            f" --listen-peer-urls {url}:{peer_port} --initial-advertise-peer-urls {url}:{advertised}"
        )
        processes.append(stack.enter_context(running([*SERVER_CORE, *command.split()], home / f"{port}.log")))
    for process, port in zip(processes, ports):
        wait_until_listening(process, port, home / f"{port}.log")
    return processes, ports
