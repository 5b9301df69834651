"""Convert a supervisord.conf to Compose, together with the settings of its systemd unit."""

from typing import Final

from swarmd.ctl.importers import supervisor, systemd_process
from swarmd.ctl.importers.directives import Notice
from swarmd.ctl.importers.draft import Draft
from swarmd.ctl.importers.owners import Owner
from swarmd.ctl.importers.supervisor_file import Config
from swarmd.ctl.importers.systemd_file import Unit
from swarmd.ctl.supervisord import source, unit_settings
from swarmd.ctl.supervisord.predecessor import Predecessor
from swarmd.rules.settings.options import OPTIONS

_LOST: Final = {
    "ExecStartPre ExecStartPost ExecCondition ExecStopPost": "only the unit runs this command",
    "RuntimeDirectory StateDirectory CacheDirectory LogsDirectory": "add the service option with"
    " this name to the programs that need the directory",
    "After Requires RequiresMountsFor BindsTo": "add this line to a drop-in of swarmd.service",
}
_ALWAYS_FIRST: Final = {"network.target", "network-online.target"}


def convert(config: Config, owner: Owner, old: Predecessor) -> Draft:
    """Return the programs as they run under `old`, which has a system unit."""
    source.resolve_place(config, old, old.directory)
    draft, unit = supervisor.convert(config, owner), unit_settings.load(old.unit)
    defaults, notices = unit_settings.convert(old.unit)
    files = systemd_process.options(unit)[OPTIONS["node_env_file"].label]
    defaults.setdefault("x-swarmd", {})["node_env_file"] = files
    variables = systemd_process.environment(unit, {})
    of_files = unit_settings.read_file_variables(unit)
    for service in draft.services:
        own = service.definition["environment"]
        for name in own.keys() & of_files.keys():
            location = unit.service.peek("EnvironmentFile")[-1].location
            text = f"EnvironmentFile now overrides {name} in the program's environment"
            service.notices.append(Notice(location, text))
        service.definition["environment"] = variables | own
        unit_settings.merge(service.definition, defaults)
    draft.notices += [*notices, *_describe_lost(unit)]
    return draft


def _describe_lost(unit: Unit) -> list[Notice]:
    """Name what systemd does for a deployed supervisord.conf, but not for a Compose file."""
    return [
        Notice(item.location, f"{item.key} is not converted: {hint}")
        for keys, hint in _LOST.items()
        for section in unit.sections.values()
        for item in section.peek(*keys.split())
        if {*item.value.split()} - _ALWAYS_FIRST
    ]
