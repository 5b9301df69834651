"""Adapt task settings for a supervisord that still runs the plugin of an older release.

An unsupported setting is omitted if that is harmless. Otherwise the task is rejected, with
instructions for loading the current plugin.
"""

from dataclasses import replace

from swarmd.system.files import trusted_paths
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.supervisor.messages import FIRST_PLUGIN, PluginInfo, ProgramSettings


def adapt_settings(settings: ProgramSettings, plugin: PluginInfo) -> ProgramSettings:
    """Return settings that the plugin supports, or raise RejectedError."""
    if "stop_as_group" not in plugin.settings:
        settings = replace(settings, stop_as_group=False)  # That plugin always signals the group.
    if "exit_codes" not in plugin.settings:
        settings = replace(settings, exit_codes=[0])  # The agent evaluates the exit code itself.
    if missing := settings.unsupported_fields(plugin.settings):
        raise _outdated_plugin_error(f"{', '.join(missing)}: not supported by", plugin)
    if plugin == FIRST_PLUGIN:  # This version follows symlinks unsafely.
        for _, target, _ in settings.mounts:
            if not trusted_paths.is_protected(target):
                problem = f"mounts: {target}: a path that non-root users can modify is unsafe with"
                raise _outdated_plugin_error(problem, plugin)
    return settings


def _outdated_plugin_error(problem: str, plugin: PluginInfo) -> RejectedError:
    return RejectedError(
        f"{problem} this node's supervisord, which still runs the plugin of swarmd"
        f" {plugin.version}; run `swarmd stop --tasks` and then `swarmd start` to update it"
        " (this restarts the node's tasks)"
    )
