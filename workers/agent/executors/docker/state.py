"""Parse the state of a container from an inspect response."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from swarmd import api
from workers.agent.executors.docker import timestamps
from workers.agent.executors.docker.timestamps import Timestamp
from workers.agent.executors.errors import ExitError

_EXITED_STATUSES: Final = ("exited", "dead")
_DEFAULT_RETRIES: Final = 3  # Docker's default if neither the spec nor the image sets a value.


@dataclass(frozen=True, slots=True)
class ContainerState:
    """A snapshot of a container's state."""

    id: str
    status: str  # created, running, paused, restarting, removing, exited, dead
    pid: int
    exit_code: int
    health: str = ""  # starting, healthy, unhealthy; empty or "none" without a health check
    health_output: str = ""  # Output of the last health check.
    out_of_memory: bool = False
    failure: str = ""
    stop_signal: str = ""
    tty: bool = False
    started: Timestamp = (0, 0)
    uses_host_network: bool = False
    address: str = ""
    finished: Timestamp = (0, 0)

    @property
    def is_created(self) -> bool:
        """Whether the container has never been started."""
        return self.status == "created"

    @property
    def has_exited(self) -> bool:
        return self.status in _EXITED_STATUSES

    @property
    def has_health_check(self) -> bool:
        return self.health in ("starting", "healthy", "unhealthy")

    def to_status(self) -> api.ContainerStatus:
        return api.ContainerStatus(container_id=self.id, pid=self.pid, exit_code=self.exit_code)


def read(inspected: Mapping[str, Any]) -> ContainerState:
    """Parse an inspect response."""
    state, config = inspected["State"], inspected["Config"]
    health = state.get("Health") or {}
    checks = health.get("Log") or [{}]
    networks = (inspected.get("NetworkSettings") or {}).get("Networks") or {}
    return ContainerState(
        id=inspected["Id"],
        status=state["Status"],
        pid=state["Pid"],
        exit_code=state["ExitCode"],
        health=_health_status(health, config.get("Healthcheck") or {}),
        health_output=checks[-1].get("Output", "").strip(),
        out_of_memory=state.get("OOMKilled", False),
        failure=state.get("Error", ""),
        stop_signal=config.get("StopSignal") or "",
        tty=config.get("Tty", False),
        started=timestamps.parse(state.get("StartedAt", "")) or (0, 0),
        finished=timestamps.parse(state.get("FinishedAt", "")) or (0, 0),
        uses_host_network="host" in networks,
        address=(networks.get("bridge") or {}).get("IPAddress", ""),
    )


def _health_status(health: Mapping[str, Any], check: Mapping[str, Any]) -> str:
    """Return the health status, treating "unhealthy" without enough failures as "starting".

    The engine reports a container as unhealthy while it is paused, for example during `docker
    commit`, and afterwards until a check passes.
    """
    status = str(health.get("Status", ""))
    retries = check.get("Retries") or _DEFAULT_RETRIES
    if status == "unhealthy" and health.get("FailingStreak", retries) < retries:
        return "starting"
    return status


def exit_error(state: ContainerState) -> ExitError | None:
    """Return the error for an exited container, or None if it succeeded."""
    if not state.exit_code:
        return None
    cause = "out of memory: it reached its memory limit" if state.out_of_memory else state.failure
    message = f"task: non-zero exit ({state.exit_code})"
    return ExitError(state.exit_code, f"{message}: {cause}" if cause else message)
