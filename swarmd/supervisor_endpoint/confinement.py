"""Give the main thread and the event listeners the confinement of the stack's unit.

The main thread reads the files, serves and writes the logs, and forks the listeners. In the unit's
view of the file system, no link lets the stack's owner reach more through it than through a
program. The other threads keep the host's view.
"""

import os
import resource
from collections.abc import Iterable
from typing import Any

import click

from swarmd.ctl.supervisord import unit_paths, unit_settings
from swarmd.ctl.supervisord.checks import Checks
from swarmd.ctl.supervisord.settings import EndpointSettings, find_group, find_user
from swarmd.ctl.supervisord.unit_paths import Use
from swarmd.rules.runtime import capabilities
from swarmd.state.stack_units import StackUnit
from swarmd.state.state_dir import StateDir
from swarmd.state.unit_view import UnitView
from swarmd.system.libc import LIBC
from swarmd.system.processes import process_rights
from swarmd.system.sandbox import mounts
from swarmd.system.sandbox.mount_plan import MountError


class Confinement:
    """The unit's settings as they were when the endpoint started. A deployment restarts it."""

    def __init__(
        self, settings: EndpointSettings, state_dir: StateDir, record: StackUnit | None
    ) -> None:
        self.view = UnitView(state_dir, record)
        self._settings = settings
        self._inherited: dict[str, Any] = {"x-swarmd": {}}
        unit_settings.apply(self._inherited, settings, record)
        checks, files = Checks(settings, self.view), unit_paths.of_endpoint(settings)
        self.refused_files = [
            name for name, use in files.items() if not checks.allows(name, use, is_deployed=True)
        ]
        """The options and sections whose files the unit does not allow."""
        self._file_warnings = checks.warnings
        self._disabled_logs: dict[Use, str] | None = None

    @property
    def problem(self) -> str:
        """What is disabled because the unit does not allow it, or ""."""
        return "; ".join((*self._file_warnings, *(self._disabled_logs or {}).values()))

    def enter(self) -> None:
        """Move this thread, and the threads and processes that it starts, into the view."""
        if not self.view.rules:
            return
        umask = os.umask(0o022)
        # A path that was deleted since the unit started must not keep the endpoint down.
        rules = [rule._replace(optional=True) for rule in self.view.rules]
        try:
            mounts.build(mounts.View(rules, [], is_sandbox=False))
        except MountError as error:
            raise click.ClickException(f"cannot apply the unit's protections: {error}") from error
        os.umask(umask)

    def disable_logs(self, listeners: Iterable[Any]) -> None:
        """Disable the logs that the unit does not allow. Raise SwarmError if one is new."""
        checks, disabled = Checks(self._settings, self.view), {}
        for process in listeners:
            for option, use in unit_paths.of_listener(process, self._settings):
                is_deployed = self._disabled_logs is None or use in self._disabled_logs
                if not checks.allows(process.name, use, is_deployed=is_deployed):
                    checks.conclude()
                    setattr(process, option, None)
                    disabled[use] = checks.warnings[-1]
        self._disabled_logs = disabled

    def restrict_listener(self, uid: int) -> None:
        """Set up a listener between fork and exec, or raise ChildError or SwarmError."""
        keys = self._inherited
        LIBC.setfsuid(os.geteuid())  # the main thread has only the owner's file permissions
        process_rights.set_limits(
            (getattr(resource, f"RLIMIT_{name.upper()}"), *unit_settings.soft_and_hard(limit))
            for name, limit in keys["ulimits"].items()
        )
        nice = keys["x-swarmd"].get("nice")
        process_rights.set_priorities(keys.get("oom_score_adj", 0), int(nice) if nice else None)
        user = find_user(str(uid))
        groups = [*user.groups, *map(find_group, keys.get("group_add", ()))]
        masks = capabilities.resolve(keys.get("cap_add", ()), keys.get("cap_drop", ()))
        process_rights.switch_user(user.uid, user.gid, groups, masks.granted, masks.dropped)
        if "security_opt" in keys:
            process_rights.forbid_new_privileges()
