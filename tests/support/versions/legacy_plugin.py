"""Emulate the 0.1.0 supervisord plugin, which rejects unknown task settings."""

# ruff: noqa: N802, N815 - XML-RPC method names

import json
from typing import Any

from workers.agent.executors.supervisor.plugin import interface

KNOWN = {
    *("id", "group", "name", "file", "argv", "environment", "directory", "uid", "gid", "groups"),
    *("stdout", "stderr", "started_mark", "log_bytes", "log_backups", "stop_signal"),
    *("grace_seconds", "credentials", "stdin_open", "no_new_privileges", "oom_score_adj"),
    *("rlimits", "mounts", "limits"),
}


class LegacyInterface(interface.SwarmdInterface):
    getPlugin = None  # makes supervisord report an unknown method

    def addTasks(self, settings: str) -> str:
        for task in json.loads(settings):
            if unknown := task.keys() - KNOWN:
                return json.dumps({task["id"]: f"unexpected keyword arguments {unknown}"})
        return super().addTasks(settings)


def make_interface(supervisord: Any, **_: Any) -> LegacyInterface:
    current = interface.make_interface(supervisord)
    return LegacyInterface(supervisord, current._tasks)
