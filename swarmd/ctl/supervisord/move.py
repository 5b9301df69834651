"""Replace a running supervisord with a stack, and go back.

In both directions, the side that gives up the programs is only stopped until the other one works.
"""

import asyncio
import contextlib
import itertools
import os
import time
import xmlrpc.client
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import replace
from http.client import HTTPException
from pathlib import Path
from typing import Any, Final

import psutil
from grpc import aio
from supervisor.states import RUNNING_STATES, ProcessStates
from supervisor.xmlrpc import SupervisorTransport

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_all, list_named, list_stack_objects, list_tasks
from swarmd.ctl.output.render import echo_wrapped, warn_wrapped
from swarmd.ctl.rollout.following import follow
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.stacks import rollout
from swarmd.ctl.stacks.removal import remove
from swarmd.ctl.supervisord import (
    checks,
    detached,
    local_node,
    operations,
    predecessor,
    programs,
    unit,
    unit_settings,
)
from swarmd.ctl.supervisord.plan import Plan
from swarmd.ctl.supervisord.predecessor import Predecessor
from swarmd.ctl.supervisord.settings import EndpointSettings, server_url
from swarmd.ctl.supervisord.source import Source
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.rules import labels, supervisor_programs
from swarmd.rules.display import words
from swarmd.rules.lifecycle import stopping, task_restarts
from swarmd.rules.settings import options as service_options
from swarmd.state.mirror import read_report
from swarmd.state.stack_gates import Gate
from swarmd.state.stack_units import StackUnit
from swarmd.state.state_dir import StateDir
from swarmd.system.service_managers.units import show_unit, systemctl

_DEPLOY_SECONDS: Final = 120.0  # in addition to the longest startsecs
_START_SECONDS: Final = 20.0
_SETTLE_SECONDS: Final = 3.0  # in which supervisord rejects its files
_RESTART_SECONDS: Final = 2.0  # between the two requests of a restart
_POLL_SECONDS: Final = 0.1


async def take_over(
    control: Control, plan: Plan, request: StartDeploymentRequest, options: Options
) -> int:
    """Stop the old supervisord and deploy. After any failure, start it again."""
    old, settings, status = plan.old, plan.settings, 1
    assert old is not None
    exceptions = await asyncio.to_thread(find_exceptions, plan) if old.pid else {}
    await asyncio.to_thread(plan.create_logs)
    try:
        options.report(f"Stopping {old.title} and its programs")
        await asyncio.to_thread(_stop_old, old, settings, plan.record)
        if not await _deploy(control, plan, exceptions, request, options):
            await asyncio.to_thread(_keep, old, settings, plan.record)
            status = 0
    finally:
        if status:
            await _remove(control, settings.stack)
            await asyncio.to_thread(start_old, old, settings)
            await asyncio.to_thread(_forget, settings)
            _say(f"The move failed, so {old.title} runs the programs again")
    if not status:
        await asyncio.to_thread(_arrange_boot, old)
        options.remark(f"To go back, run `swarmd rollback --to supervisord {settings.stack}`")
        options.remark(f"Replaced {old.title}: supervisorctl now controls swarmd's programs")
    return status


def _stop_old(old: Predecessor, settings: EndpointSettings, record: StackUnit | None) -> None:
    """Stop supervisord, and prepare the host for the stack. A boot would still undo this."""
    state_dir = StateDir(Path(settings.state_dir))
    if old.has_system_unit:
        unit.block(old.unit, settings.stack, "/run")
    old.stop(Path(settings.file))
    if record:
        unit.attach(record, state_dir, is_temporary=True)
        unit.begin_start(record, state_dir)
    else:
        _forget(settings)
        Gate.find(state_dir, settings.stack).reset()


def _keep(old: Predecessor, settings: EndpointSettings, record: StackUnit | None) -> None:
    """Make the move last through a boot."""
    if record:
        systemctl("start", "--", record.name)
        unit.attach(record, StateDir(Path(settings.state_dir)))
        if old.is_enabled:
            systemctl("enable", "--", record.name)
    elif old.unit:
        if old.has_system_unit:
            unit.block(old.unit, settings.stack)
        old.disable()


def _forget(settings: EndpointSettings) -> None:
    state_dir = StateDir(Path(settings.state_dir))
    if record := StackUnit.read(state_dir, settings.stack):
        unit.forget(record, state_dir)


def _say(text: str) -> None:
    echo_wrapped(text, err=True)


async def _deploy(
    control: Control,
    plan: Plan,
    exceptions: operations.Selection,
    request: StartDeploymentRequest,
    options: Options,
) -> int:
    """Deploy the stack. The `exceptions` follow afterwards, with only their slots running."""
    specs = plan.stack.services
    late = {name: specs[name] for name in exceptions if not stopping.is_stopped(specs[name])}
    early = {name: spec for name, spec in specs.items() if name not in late}
    longest = max(service_options.of_service(spec).min_uptime or 0 for spec in specs.values())
    seconds = options.timeout_seconds or _DEPLOY_SECONDS + longest
    request.rollback_on_failure = False
    earlier = {task.id for task in await _list_tasks_of(control, early)}  # on a removed server
    status = await rollout.run(
        control,
        replace(plan.stack, services=early),
        operations.DEPLOY_SETTINGS,
        request,
        options=replace(options, detach=False, timeout_seconds=seconds),
        members=await list_all(control, "node"),
    )
    if not (status := status or await _report_early_exits(control, early, earlier)):
        for name in late:
            options.report(f"Creating service {name}, which was stopped or failing")
        await operations.add(control, replace(plan.stack, services=late), stopped=True)
        await operations.start(control, {name: own for name, own in exceptions.items() if own})
    return status


async def _list_tasks_of(control: Control, names: Iterable[str]) -> list[api.Task]:
    service_ids = [item.id for item in (await list_named(control, "service", names)).values()]
    return await list_tasks(control, service_ids=service_ids) if service_ids else []


async def _report_early_exits(control: Control, names: Iterable[str], ignored: set[str]) -> int:
    """Fail for an exit with 0 within `startsecs`, which a deployment accepts but which is FATAL."""
    for task in await _list_tasks_of(control, names):
        is_new_exit = task.status.state == api.TaskState.COMPLETE and task.id not in ignored
        if is_new_exit and not task_restarts.exited_after_start(task):
            _say(f"{task.service_annotations.name} exited with 0 before its startsecs had passed")
            return 1
    return 0


def find_exceptions(plan: Plan) -> dict[str, list[int]]:
    """Return the slots to run of each program that was failing, or stopped or started by hand."""
    infos, exceptions = _list_old_processes(plan), {}
    while names := [name for (_, name), info in infos.items() if _is_stopping(info)]:
        # Only its next state shows whether a program is being stopped or restarted.
        _say(f"Waiting for {words.listed(names)} to stop")
        while any(map(_is_stopping, _list_old_processes(plan).values())):
            time.sleep(_POLL_SECONDS)
        time.sleep(_RESTART_SECONDS)
        infos = _list_old_processes(plan)
    for group, specs in programs.by_group(plan.stack.services.values()).items():
        for spec in specs:
            own = {item.slot: infos.get((group, item.name), {}) for item in programs.members(spec)}
            if stopping.is_stopped(spec):
                slots = [slot for slot, info in own.items() if info.get("state") in RUNNING_STATES]
                is_usual = not slots
            else:
                stopped = ProcessStates.STOPPED
                slots = [slot for slot, info in own.items() if info.get("state") != stopped]
                is_usual = slots == list(own) and not any(i.get("spawnerr") for i in own.values())
            if not is_usual:
                exceptions[spec.annotations.name] = slots
    return exceptions


def _is_stopping(info: dict[str, Any]) -> bool:
    return bool(info.get("state") == ProcessStates.STOPPING)


def _list_old_processes(plan: Plan) -> dict[tuple[str, str], dict[str, Any]]:
    for server, login in itertools.product(plan.settings.servers, plan.logins):
        transport = SupervisorTransport(*login, server_url(server))
        with (
            contextlib.suppress(OSError, HTTPException, xmlrpc.client.Error),
            xmlrpc.client.ServerProxy("http://localhost", transport) as proxy,
        ):
            infos: Any = proxy.supervisor.getAllProcessInfo()
            return {(info["group"], info["name"]): info for info in infos}
    if plan.settings.servers:
        warn_wrapped("cannot list the old programs, so all those with autostart will run")
    return _infer_old_processes(plan)


def _infer_old_processes(plan: Plan) -> dict[tuple[str, str], dict[str, Any]]:
    """Without an API, assume that a program has failed unless a process has outlasted its start."""
    assert plan.old is not None
    ages = {}
    for child in psutil.Process(plan.old.pid).children():
        with contextlib.suppress(psutil.Error):
            names = map(child.environ().get, ("SUPERVISOR_GROUP_NAME", "SUPERVISOR_PROCESS_NAME"))
            ages[tuple(names)] = time.time() - child.create_time()
    return {
        (group, item.name): {"spawnerr": "it is not running"}
        for group, specs in programs.by_group(plan.stack.services.values()).items()
        for spec in specs
        for item in programs.members(spec)
        if ages.get((group, item.name), -1) < (service_options.of_service(spec).min_uptime or 0)
    }


def _arrange_boot(old: Predecessor) -> None:
    if not old.unit:
        warn_wrapped("if a script or a crontab starts supervisord at boot, remove that entry")
    if not old.is_enabled:
        if old.has_system_unit:
            warn_wrapped(f"{old.unit} is disabled, so the programs do not start at boot")
        return
    try:
        if os.getuid() or show_unit("swarmd").get("ActiveState") != "active":
            raise SwarmError("no systemd unit runs it")  # noqa: TRY301
        systemctl("enable", "swarmd")
    except SwarmError as error:
        warn_wrapped(f"make sure that `swarmd start` runs at boot: {error}")


async def _remove(control: Control, stack: str) -> None:
    with contextlib.suppress(SwarmError, aio.AioRpcError):
        if not await remove(control, [stack], [], Options(quiet=True)):
            return
    warn_wrapped(f"programs may run twice until you run `swarmd rm {stack}`")


def start_old(old: Predecessor, settings: EndpointSettings) -> None:
    """Start the old supervisord and wait for its servers, or raise SwarmError."""
    path, deadline = Path(settings.file), time.monotonic() + _START_SECONDS
    addresses = list(map(checks.server_address, settings.servers))
    try:
        if old.has_system_unit:
            unit.give_back(old)
        if old.unit or not predecessor.find_process(path):
            old.start()
    except OSError as error:
        raise SwarmError(f"cannot start {old.title}: {error}") from error
    while not (all(map(checks.is_listening, addresses)) and predecessor.find_process(path)):
        if time.monotonic() > deadline:
            raise SwarmError(f"{old.title} did not start: `supervisorctl reread` checks its files")
        time.sleep(_POLL_SECONDS)


async def go_back(control: Control, stack: str) -> int:
    """Return a stack's programs to the supervisord that it replaced."""
    state_dir = local_node.find_state_dir(control.settings)
    async with detached.lock(state_dir) as lock:
        services = await list_stack_objects(control, "service", stack)
        settings = EndpointSettings.of_stack(stack, services)
        node_id = read_report(state_dir).get("node_id")
        if not (settings and settings.predecessor and settings.node_id == node_id):
            raise FailedPreconditionError(f"{stack} has not replaced a supervisord on this server")
        given = {name: os.environ.get(name, "") for name in settings.password_variables}
        old = replace(settings.predecessor, environment=settings.variables | given)
        if not (old.unit or all(given.values())):
            raise FailedPreconditionError(f"supervisord needs its password: set {', '.join(given)}")
        if old.has_system_unit:
            unit_settings.make_runtime_directories(old.unit)
        with settings.as_owner():
            _ = Source(settings, old.environment).parsed  # it must be able to read its files
        service_ids = [service.id for service in services.values()]
        return await detached.run(lock, control, _hand_back, settings, old, service_ids)


async def start_left_behind(control: Control, stack: str) -> bool:
    """Start the supervisord of a stack that has been removed. Return whether it has one."""
    if not (name := unit.find_left_behind(stack)):
        return False
    node_id = read_report(local_node.find_state_dir(control.settings)).get("node_id")
    for task in filter(_is_converted, await list_all(control, "task")):
        if task.node_id == node_id and tasks.is_wanted(task):
            annotations = task.service_annotations
            owner = annotations.labels.get(labels.STACK) or annotations.name
            raise FailedPreconditionError(
                f"{owner} was converted from a supervisord.conf, so its programs could run twice:"
                f" run `swarmd rm {owner}` or `swarmd stop {owner}` first"
            )
    await asyncio.to_thread(_start_unit, name)
    return True


def _is_converted(task: api.Task) -> bool:
    """Return whether the task is from `stack from-supervisor`, instead of a deployed file."""
    is_deployed = supervisor_programs.LABEL in task.service_annotations.labels
    return "SUPERVISOR_ENABLED=1" in task.spec.container.env and not is_deployed


def _start_unit(name: str) -> None:
    old = Predecessor(0, (), unit=name, is_enabled=True)
    unit.give_back(old)
    old.start()
    time.sleep(_SETTLE_SECONDS)
    if show_unit("--", name).get("ActiveState") != "active":
        raise SwarmError(f"{name} is unblocked, but did not start: see `journalctl -u {name}`")
    echo_wrapped(f"{name} runs the programs again")


async def list_wanted_slots(control: Control, service_ids: list[str]) -> dict[str, set[int]]:
    """Return the slots that are not stopped, by service name. Any other name has none."""
    slots = defaultdict(set)
    for task in await list_tasks(control, service_ids=service_ids) if service_ids else ():
        if tasks.is_wanted(task):
            slots[task.service_annotations.name].add(task.slot)
    return slots


async def _hand_back(
    control: Control, settings: EndpointSettings, old: Predecessor, service_ids: list[str]
) -> int:
    running = await list_wanted_slots(control, service_ids)
    echo_wrapped(f"Stopping the programs of {settings.stack}")
    record = unit.find_record(StateDir(Path(settings.state_dir)), settings.stack)
    is_attached = record and not record.has_lost_drop_in
    if record and is_attached and show_unit("--", record.name).get("ActiveState") == "active":
        # A boot undoes this stop, which can take minutes, but not the stored one.
        await asyncio.to_thread(systemctl, "stop", "--", record.name)
    stop = await operations.begin(control, Deployment.STOP, service_ids=service_ids)
    if await follow(control, stop, Options(quiet=True)):
        raise SwarmError(f"the move back was interrupted: see `swarmd status {settings.stack}`")
    try:
        await asyncio.to_thread(start_old, old, settings)
    except SwarmError as error:
        _say(str(error))
        with contextlib.suppress(SwarmError, OSError):  # its package may have been removed
            await asyncio.to_thread(_stop_old, old, settings, record)
        await operations.start(control, running)
        with contextlib.suppress(SwarmError, OSError):
            await asyncio.to_thread(_keep, old, settings, record)
        _say("The move back failed, so swarmd runs the programs again")
        return 1
    await _remove(control, settings.stack)
    await asyncio.to_thread(_forget, settings)
    echo_wrapped(f"Removed {settings.stack}: {old.title} runs the programs again")
    return 0
