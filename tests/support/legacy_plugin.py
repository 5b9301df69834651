"""supervisord's plugin as 0.1.0 had it, to an agent: it refuses what it does not know."""

# ruff: noqa: N802, N815 - the methods have the names that XML-RPC shows

import json
from typing import Any

from workers.agent.executors.supervisor.plugin import interface

KNOWN = {
    *("id", "group", "name", "file", "argv", "environment", "directory", "uid", "gid", "groups"),
    *("stdout", "stderr", "started_mark", "log_bytes", "log_backups", "stop_signal"),
    *("grace_seconds", "credentials", "stdin_open", "no_new_privileges", "oom_score_adj"),
    *("rlimits", "mounts", "limits"),
}


class FirstInterface(interface.SwarmdInterface):
    getPlugin = None  # so supervisord answers that there is no such method

    def addTasks(self, settings: str) -> str:
        for each in json.loads(settings):
            if unknown := each.keys() - KNOWN:
                return json.dumps({each["id"]: f"unexpected keyword arguments {unknown}"})
        return super().addTasks(settings)


def make_interface(supervisord: Any, **_: Any) -> FirstInterface:
    made = interface.make_interface(supervisord)
    return FirstInterface(supervisord, made._tasks)
