"""The `swarmd` namespace of a supervisord: the RPC interface that adds, removes and reports tasks.

    [rpcinterface:swarmd]
    supervisor.rpcinterface_factory = workers.agent.executors.supervisor.plugin:make_interface

Each call answers at once, from what is known: starting and stopping go on after it, and the agent
hears of it by its doorbell. What calls take and give is JSON (messages.py) inside XML-RPC.
"""

# ruff: noqa: N802 - XML-RPC shows the methods under their own names, and supervisor's are in camelCase

import json
from collections.abc import Callable
from typing import Any

from supervisor.http import NOT_DONE_YET
from supervisor.options import VERSION
from supervisor.states import SupervisorStates
from supervisor.xmlrpc import Faults, RPCError

import swarmd
from workers.agent.executors.supervisor.leftovers import instance_id
from workers.agent.executors.supervisor.messages import PluginInfo, ProgramSettings
from workers.agent.executors.supervisor.plugin.tasks import Tasks

_HELD_AS = "swarmd_tasks"


def make_interface(supervisord: Any, **_: Any) -> "SwarmdInterface":
    """Called by supervisord once for each of its sockets; all of them share the tasks."""
    tasks = getattr(supervisord, _HELD_AS, None)
    if tasks is None:
        address = supervisord.options.serverurl or supervisord.options.configfile or ""
        tasks = Tasks(supervisord, instance_id(address))
        setattr(supervisord, _HELD_AS, tasks)
    return SwarmdInterface(supervisord, tasks)


class SwarmdInterface:
    """The calls swarmd.<name>; those for several tasks answer {id: reason} for what failed."""

    def __init__(self, supervisord: Any, tasks: Tasks) -> None:
        self._supervisord = supervisord
        self._tasks = tasks

    def getInfo(self) -> str:
        """What this supervisord can do for tasks

        @return string result     JSON
        """
        return json.dumps(self._tasks.info(VERSION).to_dict())

    def getPlugin(self) -> str:
        """The version of swarmd that this plugin is of, and the settings of tasks that it knows

        @return string result     JSON
        """
        return PluginInfo.current(swarmd.__version__).to_json()

    def addTasks(self, settings: str) -> str:
        """Make programs of tasks; those that are there already stay as they are

        @param string settings    A JSON array of settings
        @return string result     JSON: id to reason, where one failed
        """
        self._assert_running()
        return self._each(json.loads(settings), lambda fields: fields["id"], self._add)

    def startTasks(self, ids: str) -> str:
        """Start tasks, a few in each turn of the loop

        @param string ids         A JSON array
        @return string result     JSON: id to reason, where one failed
        """
        self._assert_running()
        return self._each(json.loads(ids), str, self._tasks.start)

    def stopTasks(self, ids: str) -> str:
        """Send tasks their stop signal, and SIGKILL after their grace period

        @param string ids         A JSON array
        @return string result     JSON: id to reason, where one failed
        """
        return self._each(json.loads(ids), str, self._tasks.stop)

    def killTasks(self, ids: str) -> str:
        """Kill tasks with all their descendants

        @param string ids         A JSON array
        @return string result     JSON: id to reason, where one failed
        """
        return self._each(json.loads(ids), str, self._tasks.kill)

    def removeTasks(self, ids: str) -> str:
        """Forget tasks; those that run are killed first

        @param string ids         A JSON array
        @return string result     JSON: id to reason, where one failed
        """
        return self._each(json.loads(ids), str, self._tasks.remove)

    def changes(self, boot: str, number: int, doorbell: str) -> str:
        """The states that changed after a number, and a ring at the next change

        @param string boot        Of the last answer; all tasks are reported where it differs
        @param int number         Of the last answer
        @param string doorbell    The path of a datagram socket, or nothing
        @return string result     JSON
        """
        if doorbell:
            self._tasks.doorbell.subscribe(doorbell)
        return self._tasks.changes(boot, number).to_json()

    def stopAllTasks(self) -> Callable[[], Any]:
        """Stop all tasks, each with its grace period, and forget them; answers when that is done

        @return boolean result    Always true
        """
        self._tasks.stop_all(forget=True)

        def all_gone() -> Any:
            return NOT_DONE_YET if self._tasks.processes else True

        all_gone.delay = 0.1  # type: ignore[attr-defined]
        return all_gone

    def endIfIdle(self) -> bool:
        """End this supervisord, unless it has a program, ended or not

        @return boolean result    Whether it ends
        """
        if self._tasks.processes or self._supervisord.process_groups:
            return False
        self._supervisord.options.workload = SupervisorStates.SHUTDOWN
        return True

    def _add(self, fields: dict[str, Any]) -> None:
        self._tasks.add(ProgramSettings.from_dict(fields))

    def _assert_running(self) -> None:
        if self._supervisord.options.workload < SupervisorStates.RUNNING:
            raise RPCError(Faults.SHUTDOWN_STATE)

    def _each(
        self, items: list[Any], id_of: Callable[[Any], str], act: Callable[[Any], None]
    ) -> str:
        failures = {}
        for item in items:
            try:
                act(item)
            except (LookupError, TypeError, ValueError, OSError) as error:
                failures[id_of(item)] = str(error)
        return json.dumps(failures)
