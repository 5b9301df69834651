"""Start an operation on the manager, follow it and report its outcome."""

import contextlib
import os
import time
from collections.abc import Coroutine, Sequence
from typing import Any, Final

from swarmd.ctl.deployment_calls import DeploymentCalls
from swarmd.ctl.json_base import Fields
from swarmd.ctl.json_client import Manager
from swarmd.ctl.json_messages import (
    CancelDeploymentResponse,
    Deployment,
    DeploymentFailure,
    GetDeploymentResponse,
    ListDeploymentsResponse,
    ListProgramsResponse,
    Program,
    Progress,
    StartDeploymentResponse,
)
from swarmd.ctl.output.render import daily_command, echo_wrapped, warn_wrapped
from swarmd.errors import ExitStatus, SwarmError
from swarmd.rules.display import outcomes, words

_PAST: Final = {"start": "Started", "stop": "Stopped", "restart": "Restarted", "change": "Changed"}
_OUTPUT_LINES: Final = 10
_NOTICE_SECONDS: Final = 5.0
_SLOW_SECONDS: Final = 15.0
_ID_CHARS: Final = 25
_RESPONSES: Final = {
    "CancelDeployment": CancelDeploymentResponse,
    "GetDeployment": GetDeploymentResponse,
    "ListDeployments": ListDeploymentsResponse,
    "StartOperation": StartDeploymentResponse,
}


class _Calls(DeploymentCalls):
    """The calls as JSON. They block instead of suspending, so `_run` needs no event loop."""

    def __init__(self, manager: Manager, lock_timeout: float | None) -> None:
        super().__init__(os.urandom(_ID_CHARS).hex()[:_ID_CHARS], lock_timeout)
        self._manager = manager

    def is_active(self, deployment: Deployment) -> bool:
        return deployment.state in ("RUNNING", "ROLLING_BACK")

    async def _send(self, method: str, request: Fields) -> Any:
        return _RESPONSES[method](self._manager.call(f"Deployments/{method}", **request))

    async def _sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - there is no event loop

    def _get_status(self, error: Exception) -> str:
        return error.status.name if isinstance(error, SwarmError) else ""

    def _notify(self, text: str, cause: Exception | None = None) -> None:
        echo_wrapped(f"{text}: {cause}" if cause else text, err=True)

    def _describe_lock(self, other: Deployment) -> tuple[str, str]:
        obstacle = f"{other.origin.author} is still changing {other.subject}"
        return obstacle, f"cancel that with `swarmctl deployment cancel {other.id}`"

    def _lock_error(self, obstacle: str, remedy: str) -> SwarmError:
        return SwarmError(f"nothing was changed: {obstacle}; you can {remedy}")

    def _outage_error(self, seconds: float, cause: Exception) -> SwarmError:  # noqa: ARG002
        return SwarmError(f"the outcome is unknown: {cause}")


def _run(coroutine: Coroutine[Any, None, Any]) -> Any:
    """Return the result of a coroutine that never suspends. Importing asyncio takes too long."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a call of a daily command has suspended")


class Operation:
    """The client's side of one operation, which the manager stores as a deployment."""

    def __init__(
        self,
        manager: Manager,
        verb: str,
        subject: str,
        names: Sequence[str],
        timeout: float,
        *,
        is_quiet: bool = False,
    ) -> None:
        self.is_quiet = is_quiet
        self._manager = manager
        self._verb = verb
        self._subject = subject
        self._status = daily_command("status" if names[1:] else f"status {names[0]}")
        self._timeout = timeout
        self._calls = _Calls(manager, timeout or None)
        self._began_at = time.monotonic()
        self._printed: set[str] = set()

    @property
    def _seconds(self) -> float:
        return time.monotonic() - self._began_at

    def begin(self, fields: Fields) -> StartDeploymentResponse:
        """Start the operation, after any deployment that has the lock of one of its stacks."""
        own = {"id": self._calls.id, "action": self._verb.upper(), "timeout_seconds": self._timeout}
        response: StartDeploymentResponse = _run(self._calls.start("StartOperation", own | fields))
        if response.deployment.action == "SERVICE_CHANGE":
            self._verb = "change"
        return response

    def follow(self, deployment: Deployment) -> Deployment:
        """Wait for the end, and explain a delay."""
        try:
            while self._calls.is_active(deployment):
                response: GetDeploymentResponse = _run(self._calls.poll(deployment))
                deployment = response.deployment
                if deployment.state == "ROLLING_BACK":
                    self._notify(f"Rolling back {self._subject}")
                    continue
                for entry in response.progress:
                    self._explain_delay(entry)
        except KeyboardInterrupt:
            self._notify(f"The {self._verb} continues in the background: see `{self._status}`")
            raise
        return deployment

    def _explain_delay(self, progress: Progress) -> None:
        reasons = words.brief_error("; ".join(progress.reasons))
        is_unusual = reasons or self._verb == "stop"
        if self._seconds > (_NOTICE_SECONDS if is_unusual else _SLOW_SECONDS):
            text = f"Waiting for {progress.service.spec.annotations.name} to {self._verb}"
            self._notify(f"{text}: {reasons}" if reasons else text)

    def report(self, deployment: Deployment, *, shows_output: bool = False) -> ExitStatus:
        for warning in deployment.warnings:
            warn_wrapped(warning)
        if deployment.state != "SUCCEEDED":
            self._report_failure(deployment)
            return ExitStatus.FAILED
        if self.is_quiet:
            return ExitStatus.CLEAN
        if any(member.change != "NONE" for member in deployment.members):
            seconds = max(0.1, self._seconds)
            if shows_output:
                self._show_first_output()
            echo_wrapped(f"{_PAST[self._verb]} {self._subject} in {seconds:.1f} s")
            return ExitStatus.CLEAN
        if shows_output:
            restart = daily_command(f"restart {self._subject}")
            echo_wrapped(f"Nothing changed: {self._subject} already has this command and options")
            echo_wrapped(f"If you have edited its code, run `{restart}` to load it")
            return ExitStatus.CLEAN
        echo_wrapped(outcomes.describe_unchanged(self._verb, deployment))
        return ExitStatus.FAILED if self._verb == "restart" else ExitStatus.CLEAN

    def _show_first_output(self) -> None:
        """Show the lines in which a program that keeps running may report an error."""
        program = self._read(self._subject, first_output=True)
        if program.next_run_at:
            echo_wrapped(words.clock(program.next_run_at), "Next run  ")
            return
        for line in program.details.output[:_OUTPUT_LINES]:
            echo_wrapped(line.text.expandtabs(), "  | ")
        if program.details.output[_OUTPUT_LINES:]:
            echo_wrapped(f"`{daily_command(f'logs {self._subject}')}` shows the rest", "  ")

    def _report_failure(self, deployment: Deployment) -> None:
        if not deployment.failures:
            echo_wrapped(words.brief_error(deployment.cause), err=True)
        for failure in deployment.failures:
            output = self._output_of(failure, deployment.meta.created_at)
            for text, prefix in outcomes.describe_failure(failure, output):
                echo_wrapped(text, prefix, err=True)
        if skipped := [member.name for member in deployment.members if member.pending]:
            self._notify(f"Not {_PAST[self._verb].lower()}: {', '.join(skipped)}")
        advice = f"see `{self._status}`"
        if deployment.members[0].change == "CREATE":
            remove = daily_command(f"rm {self._subject}")
            advice = f"correct this command or run `{remove}`"
            if self._read(deployment.members[0].name).state.state != "failed":
                advice = f"swarmd keeps trying until you {advice}"
        elif deployment.state == "ROLLED_BACK":
            advice = f"rolled back to revision {deployment.restored}"
        elif deployment.restored:
            advice = f"rolled back to revision {deployment.restored}, which fails too: {advice}"
        self._notify(f"Failed to {self._verb} {self._subject}: {advice}")

    def _output_of(self, failure: DeploymentFailure, since: float) -> Sequence[str]:
        """Return the stored output, or else the current one."""
        if not outcomes.lacks_output(failure):
            return failure.output
        if self._verb == "change":  # the current output may be that of another revision
            return failure.output
        output = self._read(failure.service).details.output
        return [line.text for line in output if line.at >= since]

    def _read(self, service: str, **request: Any) -> Program:
        """Return a service's details, or none if it is gone."""
        with contextlib.suppress(SwarmError):
            names = [f"service/{service}"]
            found = self._manager.call("Programs/ListPrograms", names=names, **request)
            return ListProgramsResponse(found).programs[0]
        return Program()

    def _notify(self, text: str) -> None:
        if text not in self._printed:
            self._printed.add(text)
            echo_wrapped(text, err=True)
