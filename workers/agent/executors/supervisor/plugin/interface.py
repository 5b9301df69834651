"""The `swarmd` XML-RPC namespace, which adds, controls and reports tasks in supervisord.

    [rpcinterface:swarmd]
    supervisor.rpcinterface_factory = workers.agent.executors.supervisor.plugin:make_interface

Methods return immediately. Starts and stops complete in the background, and the agent is notified
of each change. Arguments and results are JSON strings, as defined in `messages`. Agents of other
releases call these methods, so their names must not change.
"""

# ruff: noqa: N802 - the names are exposed over XML-RPC and follow Supervisor's camelCase convention

import json
from collections.abc import Callable
from typing import Any

from supervisor.http import NOT_DONE_YET
from supervisor.options import VERSION
from supervisor.rpcinterface import SupervisorNamespaceRPCInterface
from supervisor.states import SupervisorStates
from supervisor.xmlrpc import Faults, RPCError

import swarmd
from workers.agent.executors.supervisor.leftovers import instance_id
from workers.agent.executors.supervisor.messages import HeldSocket, PluginInfo, ProgramSettings
from workers.agent.executors.supervisor.plugin.tasks import Tasks

_TASKS_ATTRIBUTE = "swarmd_tasks"


def make_interface(supervisord: Any, **_: Any) -> "SwarmdInterface":
    """Create the interface for one of supervisord's sockets. All sockets share the same tasks."""
    tasks = getattr(supervisord, _TASKS_ATTRIBUTE, None)
    if tasks is None:
        address = supervisord.options.serverurl or supervisord.options.configfile or ""
        tasks = Tasks(supervisord, instance_id(address))
        setattr(supervisord, _TASKS_ATTRIBUTE, tasks)
    return SwarmdInterface(supervisord, tasks)


class SwarmdInterface:
    """The `swarmd.*` methods. Batch methods return `{id: reason}` for the tasks that failed."""

    def __init__(self, supervisord: Any, tasks: Tasks) -> None:
        self._supervisord = supervisord
        self._tasks = tasks

    def getInfo(self) -> str:
        """Return information about this supervisord and its cgroup support.

        @return string result     JSON
        """
        return json.dumps(self._tasks.info(VERSION).to_dict())

    def getPlugin(self) -> str:
        """Return the plugin's swarmd version and the task settings that it supports.

        @return string result     JSON
        """
        return PluginInfo.current(swarmd.__version__).to_json()

    def getAllProcessInfo(self) -> list[dict[str, Any]]:
        """Return the result of `supervisor.getAllProcessInfo`, plus the tasks that have ended.

        @return array result      An array of process status results
        """
        main = SupervisorNamespaceRPCInterface(self._supervisord)
        ended = [
            main.getProcessInfo(process.status().namespec)
            for process in self._tasks.processes.values()
            if process.has_ended
        ]
        infos = [*main.getAllProcessInfo(), *ended]
        return sorted(infos, key=lambda info: (info["group"], info["name"]))

    def addTasks(self, settings: str) -> str:
        """Add a program for each task that does not have one yet.

        @param string settings    A JSON array of settings
        @return string result     JSON: failure reasons by task ID
        """
        self._assert_running()
        return self._apply_each(json.loads(settings), lambda fields: fields["id"], self._add)

    def startTasks(self, ids: str) -> str:
        """Start tasks, a few per loop iteration.

        @param string ids         A JSON array
        @return string result     JSON: failure reasons by task ID
        """
        self._assert_running()
        return self._apply_each(json.loads(ids), str, self._tasks.start)

    def stopTasks(self, ids: str) -> str:
        """Send tasks their stop signal, and SIGKILL after their grace period.

        @param string ids         A JSON array
        @return string result     JSON: failure reasons by task ID
        """
        return self._apply_each(json.loads(ids), str, self._tasks.stop)

    def killTasks(self, ids: str) -> str:
        """Kill tasks and all their descendants.

        @param string ids         A JSON array
        @return string result     JSON: failure reasons by task ID
        """
        return self._apply_each(json.loads(ids), str, self._tasks.kill)

    def removeTasks(self, ids: str) -> str:
        """Remove tasks, killing them first if they are running.

        @param string ids         A JSON array
        @return string result     JSON: failure reasons by task ID
        """
        return self._apply_each(json.loads(ids), str, self._tasks.remove)

    def spareProcesses(
        self, task_id: str, pids: list[int], seconds: float, from_stop: bool
    ) -> bool:
        """Let some processes of a task and their descendants outlive it.

        @param string task_id     The task, which is ignored if it is unknown
        @param array pids         The processes
        @param double seconds     The time after which they are stopped too
        @param boolean from_stop  Whether they outlive a requested stop, and not only an exit
        @return boolean result    Always true
        """
        self._tasks.spare(task_id, pids, seconds, from_stop=from_stop)
        return True

    def getChanges(self, boot: str, number: int, notify_path: str) -> str:
        """Return the changes since the previous call, and subscribe to the next change.

        The response also has the held sockets, the processes that cannot be ended, and the reason
        if no task can start.

        @param string boot        From the previous response; on a mismatch, all tasks are returned
        @param int number         The sequence number from the previous response
        @param string notify_path The datagram socket to notify, or an empty string
        @return string result     JSON
        """
        if notify_path:
            self._tasks.notifier.subscribe(notify_path)
        tasks = self._tasks
        return tasks.changes(boot, number).to_json(
            shortage=tasks.shortage, sockets=tasks.listeners.held(), stuck=tasks.stuck()
        )

    def closeSockets(self, sockets: str) -> bool:
        """Close held sockets, except those that a running task uses.

        @param string sockets     A JSON array of entries from `getChanges`
        @return boolean result    Always true
        """
        self._tasks.listeners.close_idle(HeldSocket(*entry) for entry in json.loads(sockets))
        self._tasks.notifier.notify()
        return True

    def getUnwrittenLog(self, path: str) -> str:
        """Return the latest output of a configured program that could not be written to its log.

        @param string path        The path of the log
        @return string result     JSON
        """
        return json.dumps(self._tasks.own_logs.unwritten(path).decode(errors="replace"))

    def stopAllTasks(self) -> Callable[[], Any]:
        """Stop and remove all tasks gracefully, and respond when they are gone.

        @return boolean result    Always true
        """
        self._tasks.stop_all(remove=True)

        def poll() -> Any:
            return True if self._tasks.is_empty else NOT_DONE_YET

        poll.delay = 0.1  # type: ignore[attr-defined]
        return poll

    def endIfIdle(self) -> bool:
        """Shut down supervisord unless it has any programs, running or not.

        @return boolean result    Whether supervisord is shutting down
        """
        if not self._tasks.is_empty or self._supervisord.process_groups:
            return False
        self._supervisord.options.mood = SupervisorStates.SHUTDOWN
        return True

    def _add(self, fields: dict[str, Any]) -> None:
        self._tasks.add(ProgramSettings.from_dict(fields))

    def _assert_running(self) -> None:
        if self._supervisord.options.mood < SupervisorStates.RUNNING:
            raise RPCError(Faults.SHUTDOWN_STATE)

    def _apply_each(
        self, items: list[Any], get_id: Callable[[Any], str], action: Callable[[Any], None]
    ) -> str:
        failures = {}
        for item in items:
            try:
                action(item)
            except (LookupError, TypeError, ValueError, OSError) as error:
                failures[get_id(item)] = str(error)
        return json.dumps(failures)
