"""Mount a sandbox's paths in /run again after the host has replaced them.

A server's socket and runtime directory are created again each time it restarts, but a mount keeps
showing the deleted ones. Without this, a sandboxed client could never connect again.
"""

import contextlib
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from swarmd.common.clock import Clock
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.system.sandbox import mounts
from swarmd.system.sandbox.mount_plan import MountError, PathRule, RuleKind
from workers.agent.executors.errors import ExecutorError
from workers.agent.executors.path_calls import TaskCalls, accessing
from workers.agent.executors.supervisor.plugin.child import Child
from workers.common.reconcile import Failures

_POLL_SECONDS: Final = 1.0


async def follow(
    describe_task: Callable[[], Awaitable[Child]], calls: TaskCalls, clock: Clock
) -> None:
    """Keep a running task's paths current until cancelled. Return if it has none."""
    rules: list[PathRule] | None = None
    applied, error = None, ""
    with Failures("mount a replaced path", clock, ProblemKind.TASKS) as failures:
        while rules != []:
            await clock.sleep(_POLL_SECONDS)
            with contextlib.suppress(ExecutorError):  # If supervisord is down, retry later.
                rules = rules or _added_rules((await describe_task()).settings.path_rules)
                if rules and (current := await calls.run(_identify, rules)) != applied:
                    error = await calls.run(_remount, await describe_task(), rules)
                    applied = current
            if error:
                failures.add(error)
            else:
                failures.clear()


def _added_rules(rules: Iterable[PathRule]) -> list[PathRule]:
    """Return the rules with which the spec adds a host's path to /run."""
    return [
        rule
        for rule in rules
        if rule.target.startswith(("/run/", "/var/run/"))
        and (rule.kind == RuleKind.BIND or (rule.kind == RuleKind.HOST and not rule.source))
    ]


def _identify(rules: Iterable[PathRule]) -> set[tuple[str, int, int]]:
    identities = set()
    for rule in rules:
        with contextlib.suppress(OSError), accessing(rule.source or rule.target):
            info = Path(rule.source or rule.target).stat()
            identities.add((rule.target, info.st_dev, info.st_ino))
    return identities


def _remount(task: Child, rules: Iterable[PathRule]) -> str:
    """Return why the paths could not be mounted, or an empty string."""
    paths = [rule.target for rule in rules]
    try:
        with ThreadPoolExecutor(1) as thread:  # The thread stays in the namespace until it exits.
            rules = task.settings.path_rules
            thread.submit(mounts.refresh, task.sees_mounts_of, rules, paths).result()
    except MountError as error:
        return f"{error}; restart task {task.settings.id}"
    return ""
