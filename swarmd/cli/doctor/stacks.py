"""Find the stacks that keep the unsafe defaults with which they were created."""

import asyncio
import os
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence

from swarmd import api
from swarmd.api import services
from swarmd.cli.doctor.findings import Finding, ok, skipped, warning
from swarmd.cli.node_report import NodeReport
from swarmd.config import NodeConfig
from swarmd.ctl.client.connection import connect, reporting_call_errors
from swarmd.ctl.client.resolve import list_labelled
from swarmd.ctl.settings import Settings
from swarmd.rules import labels, supervisor_programs
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.runtime import replica_data
from swarmd.rules.settings import options, spec_defaults
from swarmd.rules.settings.spec_defaults import TIME_ZONE, USER, Source
from swarmd.state.state_dir import StateDir
from swarmd.system import time_zone
from swarmd.system.service_managers.endpoint_variables import is_endpoint


def check_stacks(config: NodeConfig) -> Iterator[Finding]:
    """Name each setting that a stack lacks, with the line that adds it."""
    report = NodeReport.read(StateDir(config.state_dir))
    if not report.alive or report.facts.get("role") != "manager":
        yield skipped("this needs a running manager")
        return
    with reporting_call_errors():
        members = asyncio.run(_list_services(config))
    zone = time_zone.read()
    server = {
        USER.name: "" if config.state_dir.stat().st_uid else "NAME",
        TIME_ZONE.name: "" if zone == "UTC" else zone,
    }
    findings = list(describe([service.spec for service in members], server))
    yield from findings or [ok("no stack keeps an unsafe default")]


async def _list_services(config: NodeConfig) -> list[api.Service]:
    async with connect(Settings(os.fspath(config.listen_control_api))) as control:
        return await list_labelled(control, "service", {labels.STACK: ""})


def describe(specs: Sequence[api.ServiceSpec], server: Mapping[str, str]) -> Iterator[Finding]:
    """Yield a warning for each stack and setting. An empty value in `server` needs no change."""
    lacking = defaultdict(list)
    awaited = dependencies.awaited(api.Service(spec=spec) for spec in specs)
    for spec in specs:
        is_program = supervisor_programs.identify(spec.annotations) is not None
        if is_program or is_endpoint(spec.task.container.env) or spec_defaults.kept_by([spec]):
            continue
        if _is_one_time_job(spec, awaited):
            continue  # A change would run it again.
        stack = spec.annotations.labels[labels.STACK]
        for row in spec_defaults.find_unset(spec, Source.DEPLOY):
            if row.risk and (value := row.value or server[row.setting.name]):
                line = f"{row.setting.name}: {value}"
                line = line if row.setting is USER else f"x-swarmd: {{{line}}}"
                name = spec.annotations.name.removeprefix(f"{stack}_")
                lacking[stack, row.risk, line, _first_step(row, spec)].append(name)
    for (stack, risk, line, first), names in sorted(lacking.items()):
        fix = f"{first}add `{line}` to {', '.join(sorted(names))}, and deploy"
        yield warning(f"{stack}: {risk}", fix)


def _first_step(row: spec_defaults.Default, spec: api.ServiceSpec) -> str:
    """Return what has to precede the setting, so that the service keeps working."""
    if row.setting is USER and replica_data.directories_of(spec):
        return "while these programs are stopped, give their data to the user with chown, "
    if row.setting.name == "isolate":
        return "publish the ports that other machines or stacks need, "
    return ""


def _is_one_time_job(spec: api.ServiceSpec, awaited: Collection[str]) -> bool:
    values = options.of_service(spec)
    repeats = values.schedule or values.run_at_boot or spec.annotations.name in awaited
    return services.is_job(api.Service(spec=spec)) and not repeats
