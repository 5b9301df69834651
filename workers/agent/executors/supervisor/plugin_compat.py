"""Tasks for a supervisord that outlived an upgrade, and whose plugin is older than the agent.

What it has no setting for is left out where it does no harm; else the task is rejected, with the
command that brings today's plugin.
"""

from dataclasses import replace
from pathlib import Path
from typing import Final

from workers.agent.executors.errors import RejectedError
from workers.agent.executors.supervisor.messages import FIRST_PLUGIN, PluginInfo, ProgramSettings

_OTHERS_WRITE: Final = 0o022


def adapt_settings(settings: ProgramSettings, plugin: PluginInfo) -> ProgramSettings:
    """The settings as that plugin can have them; raises RejectedError where it cannot."""
    if "stop_as_group" not in plugin.settings:
        settings = replace(settings, stop_as_group=False)  # it knows no other way
    if missing := settings.unsupported_fields(plugin.settings):
        raise _too_old(f"{', '.join(missing)}: not known to", plugin)
    if plugin == FIRST_PLUGIN:  # it follows any link
        for _, target, _ in settings.mounts:
            if _others_can_change(Path(target)):
                raise _too_old(f"mounts: {target}: not only root's, so not for", plugin)
    return settings


def _others_can_change(target: Path) -> bool:
    """Whether others than root can put a link in its place, or on the way to it."""
    for directory in target.parents:
        if directory.exists():
            about = directory.stat()
            if about.st_uid != 0 or about.st_mode & _OTHERS_WRITE:
                return True
    return False


def _too_old(what: str, plugin: PluginInfo) -> RejectedError:
    return RejectedError(
        f"{what} this node's supervisord, which still runs the plugin of swarmd {plugin.version};"
        " `swarmd stop --tasks` and then `swarmd start` renew it, and restart the node's tasks"
    )
