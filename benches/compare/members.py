"""Starts a cluster whose members have one core each, and can be restarted."""

import contextlib
from collections.abc import Sequence
from pathlib import Path

from cloud_volume.servers import Server
from kvstore_nodes import wait_for_all_replicas
from processes import free_ports
from ycsb_client import TIMEOUT_S

HOST = "127.0.0.1"


def start_members(
    program: Path, folders: Sequence[Path], settings: str, stack: contextlib.ExitStack, launcher: Sequence[str] = ()
) -> list[Server]:
    """Runs a member in each folder until the stack closes.

    `settings` has words of the form NAME=VALUE. In them, `{zones}` becomes a list with a zone for each member.
    """
    ports = free_ports(len(folders))
    settings = settings.replace("{zones}", ",".join(f"{HOST}:{port}=zone{port}" for port in ports))
    peers = ",".join(f"{HOST}:{port}" for port in ports)
    members = []
    for port, folder in zip(ports, folders):
        flags = f"-port {port} -listen {HOST} -advertise {HOST}:{port} -peers {peers} -dir {port} -cores 1"
        command = ["env", *settings.split(), *launcher, str(program.resolve()), *flags.split()]
        members.append(Server(command, port, folder / f"{port}.log", stack))
    for port in ports:
        wait_for_all_replicas(port, TIMEOUT_S)
    return members
