"""Remember that a deployment or update failed before it started, so that a rollback undoes nothing.

The manager records it if it can be reached. A local file covers the other cases: an invalid command
line, a lost connection, a refusal and a client that is killed. The file contains the deployment's
ID once it has one, because a deployment can succeed without its client.
"""

import contextlib
import functools
import hashlib
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from pathlib import Path
from typing import Any, Final

import click
from grpc import aio

from swarmd import api
from swarmd.api import services
from swarmd.api.protos.deployments_pb2 import RejectDeploymentRequest
from swarmd.api.protos.revisions_pb2 import ListStackRevisionsRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.remote.ssh import runtime_directory
from swarmd.ctl.settings import Settings, current_settings
from swarmd.errors import SwarmError
from swarmd.rules import labels
from swarmd.rules.releases import canaries

Command = Callable[..., Coroutine[Any, Any, int]]
_MAX_AGE_SECONDS: Final = 3600.0
_REPORT_SECONDS: Final = 5.0


class UpdateCommand(SwarmCommand):
    """A command that leaves the local file behind if its command line is invalid."""

    derives_name = False

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        words = [word.rpartition("=")[2] for word in args]  # Parsing consumes the list.
        try:
            return super().parse_args(ctx, args)
        except click.UsageError:
            # Any word may be the name, as in `-c $UNSET shop`.
            if self.derives_name:
                words.append(_directory_key())
            for word in () if "--dry-run" in words else words:
                with contextlib.suppress(click.ClickException):  # The usage error matters more.
                    remember(current_settings(ctx), word)
            raise


class DeployCommand(UpdateCommand):
    """A command that leaves the local file behind, unless the manager learns of its outcome."""

    def invoke(self, ctx: click.Context) -> Any:
        if not ctx.params["dry_run"]:
            remember(ctx.find_object(Settings), ctx.params["name"])
        return super().invoke(ctx)


def reported(command: Command) -> Command:
    """Report the command's errors to the manager, so that they affect every client's rollback."""

    @functools.wraps(command)
    async def run(control: Control, name: str, **flags: Any) -> int:
        if flags["dry_run"]:
            return await command(control, name, **flags)
        try:
            status = await command(control, name, **flags)
        except Exception:
            await reject(control, name)
            raise
        forget(control.settings, name)
        return status

    return run


async def reject(control: Control, stack: str) -> None:
    """Record the failure on the manager, if that is possible."""
    with contextlib.suppress(aio.AioRpcError, ValueError):  # the name may be invalid
        request = RejectDeploymentRequest(name=stack)
        await control.deployments.RejectDeployment(request, timeout=_REPORT_SECONDS)
        forget(control.settings, stack)


@contextlib.asynccontextmanager
async def updating(control: Control, service: api.Service) -> AsyncIterator[None]:
    """Remember an error in the block for the rollbacks of the service and of its stack."""
    name = service.spec.annotations.name
    remember(control.settings, name, str(service.spec_version.index))
    try:
        yield
    except Exception:
        if stack := service.spec.annotations.labels.get(labels.STACK):
            await reject(control, stack)
        raise
    forget(control.settings, name)


def was_refused(settings: Settings, service: api.Service) -> bool:
    """Return whether this user's last update of the service has changed nothing."""
    has_failed = services.update_paused(service) or canaries.is_active(service)
    text = None if has_failed else _read(settings, service.spec.annotations.name)
    return text in ("", str(service.spec_version.index))


def _read(settings: Settings, name: str) -> str | None:
    with contextlib.suppress(OSError, SwarmError):
        path = _path(settings, name)
        if time.time() - path.stat().st_mtime < _MAX_AGE_SECONDS:
            return path.read_text(errors="replace")
    return None


async def is_unreported(control: Control, stack: str) -> bool:
    """Return whether a recent attempt by this user has neither a known outcome nor a revision."""
    if _read(control.settings, _directory_key()) is not None:
        return True
    if not (deployment_id := _read(control.settings, stack)):
        return deployment_id is not None
    request = ListStackRevisionsRequest(name=stack)
    history = await control.releases.ListStackRevisions(request)
    return all(revision.note.origin.client != deployment_id for revision in history.revisions)


def forget(settings: Settings, stack: str) -> None:
    for name in (stack, _directory_key()):
        with contextlib.suppress(OSError, SwarmError):
            _path(settings, name).unlink()


def _directory_key() -> str:
    """Return a stand-in for the stack of the working directory, whose name is not known yet."""
    with contextlib.suppress(OSError):
        return f"{Path.cwd()}/"
    return "/"


def remember(settings: Settings | None, stack: str, deployment_id: str = "") -> None:
    with contextlib.suppress(OSError, SwarmError):  # a read-only client can still deploy
        _path(settings or Settings(), stack).write_text(deployment_id)


def _path(settings: Settings, stack: str) -> Path:
    key = ascii((settings.hosts or settings.socket, stack)).encode()
    return runtime_directory() / f"deploy-{hashlib.sha256(key).hexdigest()[:32]}"
