"""Conventions for overlay networks in a Docker Engine, shared by the agent and the Engine API."""

from collections.abc import Mapping
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Final

from swarmd import api
from swarmd.state.state_dir import replace_file

OWNER_LABEL: Final = "swarmd.node-state"
_CONTAINER_FILE: Final = "container"


def format_name(name: str, network_id: str) -> str:
    """Return the name of the engine's bridge network for an overlay network."""
    return f"{name}.{network_id[:8]}"


def bridge_name(network: api.Network) -> str:
    return format_name(network.spec.annotations.name, network.id)


def attachment_address(task: api.Task) -> str:
    """Return the IP address of an attachment task, which has exactly one network."""
    return task.networks[0].addresses[0].partition("/")[0]


def configured_address(container: Mapping[str, Any], bridge: str) -> str:
    """Return the static address in a container's summary or details, or ""."""
    endpoints = (container.get("NetworkSettings") or {}).get("Networks") or {}
    return str(((endpoints.get(bridge) or {}).get("IPAMConfig") or {}).get("IPv4Address", ""))


def record_container(task_dir: Path, container_id: str) -> None:
    """Record that a container now uses an attachment task. May raise OSError."""
    replace_file(task_dir / _CONTAINER_FILE, container_id.encode())


def read_container(task_dir: Path) -> str:
    """Return the ID of an attachment's container, or "" if it is not connected yet."""
    try:
        return (task_dir / _CONTAINER_FILE).read_text(errors="replace")
    except OSError:
        return ""


def container_mac(address: str) -> str:
    """Return the MAC address that Docker Engine derives from a container's IP address."""
    return ":".join(f"{byte:02x}" for byte in b"\x02\x42" + IPv4Address(address).packed)
