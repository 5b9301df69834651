"""The modules and names that an earlier release made public, and their current locations.

An import hook serves them, so the other modules need no aliases and mypy rejects an old name in
swarmd's own code. Every process imports this module, so it must import nothing expensive.
"""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

# Each side is MODULE or MODULE:NAME, relative to the swarmd package.
LOCATIONS = {
    "api.addresses": "api.networking.addresses",
    "api.artifact_sources": "api.releases.artifact_sources",
    "api.artifacts": "api.releases.artifacts",
    "api.artifacts:SETUP_ERROR": "api.released_helpers:SETUP_ERROR",
    "api.breakers": "api.lifecycle.breakers",
    "api.breakers:holds": "api.lifecycle.breakers:suspends",
    "api.breakers:sentence": "api.lifecycle.breakers:describe",
    "api.calendars": "api.jobs.calendars",
    "api.canaries": "api.releases.canaries",
    "api.capabilities": "api.runtime.capabilities",
    "api.cluster_settings": "api.settings.cluster_settings",
    "api.conditions:StartReason": "api.task_labels:StartReason",
    "api.conditions:TaskLabel": "api.task_labels:TaskLabel",
    "api.conditions:predecessor_id": "api.task_labels:predecessor_id",
    "api.conditions:strip_labels": "api.task_labels:strip_labels",
    "api.constraints": "api.scheduling.constraints",
    "api.dependencies": "api.lifecycle.dependencies",
    "api.dependencies:sentence": "api.lifecycle.dependencies:describe_unmet",
    "api.dependencies:written": "api.lifecycle.dependencies:to_label",
    "api.endpoints": "api.networking.endpoints",
    "api.engines": "api.scheduling.engines",
    "api.env_files": "api.runtime.env_files",
    "api.exec_requests": "api.runtime.exec_requests",
    "api.host_tasks": "api.runtime.host_tasks",
    "api.host_tasks:exit_codes": "api.released_helpers:exit_codes",
    "api.host_tasks:umask": "api.released_helpers:umask",
    "api.images": "api.runtime.images",
    "api.journal": "api.display.journal",
    "api.kinds": "api.settings.kinds",
    "api.labels:AFTERMATH": "api.task_labels:TaskLabel.FAILURE_HOOK.key",
    "api.labels:FAILURE_HOOK": "api.task_labels:TaskLabel.FAILURE_HOOK.key",
    "api.labels:MOVE": "api.task_labels:TaskLabel.MOVE.key",
    "api.labels:MOVED_FROM": "api.task_labels:TaskLabel.MOVED_FROM.key",
    "api.labels:MOVE_ERROR": "api.task_labels:TaskLabel.MOVE_ERROR.key",
    "api.labels:MOVE_TO": "api.task_labels:TaskLabel.MOVE_TO.key",
    "api.labels:PREVIOUS_NODE": "api.task_labels:TaskLabel.PREVIOUS_NODE.key",
    "api.labels:RELOAD": "api.task_labels:TaskLabel.RELOAD.key",
    "api.labels:REPLACES": "api.task_labels:TaskLabel.REPLACES.key",
    "api.labels:RESTART_ATTEMPT": "api.task_labels:TaskLabel.RESTART_ATTEMPT.key",
    "api.labels:RESTART_DELAY": "api.task_labels:TaskLabel.RESTART_DELAY.key",
    "api.labels:RESTART_FAILURES": "api.task_labels:TaskLabel.RESTART_FAILURES.key",
    "api.labels:RESTART_HELD": "api.task_labels:TaskLabel.RESTART_HELD.key",
    "api.labels:SKIPPED": "api.task_labels:TaskLabel.SKIPPED.key",
    "api.labels:SKIPPED_NODES": "api.task_labels:TaskLabel.SKIPPED_NODES.key",
    "api.labels:START_REASON": "api.task_labels:TaskLabel.START_REASON.key",
    "api.labels:UPDATE": "api.task_labels:TaskLabel.UPDATE.key",
    "api.labels:drop_ours": "api.task_labels:strip_labels",
    "api.labels:strip_internal": "api.task_labels:strip_labels",
    "api.lifecycle.absences": "api.display.absences",
    "api.lifecycle.absences:ClusterView": "api.released_helpers:ClusterView",
    "api.lifecycle.absences:current_tasks": "api.released_helpers:current_tasks",
    "api.lifecycle.absences:of_agent": "api.released_helpers:of_agent",
    "api.lifecycle.overlap": "api.replicas.overlap",
    "api.lifecycle.overlap:must_finish": "api.released_helpers:must_finish",
    "api.lifecycle.restarts": "api.lifecycle.task_restarts",
    "api.listening": "api.networking.listening",
    "api.listening:EVERYWHERE": "api.networking.listening:WILDCARD_ADDRESSES",
    "api.listening:is_place": "api.networking.listening:is_bind_address",
    "api.listening:nowhere": "api.networking.listening:bind_warnings",
    "api.listening:set_on": "api.released_helpers:set_on",
    "api.log_drivers": "api.runtime.log_drivers",
    "api.memory_restarts": "api.lifecycle.memory_restarts",
    "api.memory_restarts:is_requested": "api.conditions:TaskCondition.MEMORY_EXCEEDED.holds",
    "api.moves": "api.lifecycle.moves",
    "api.network_addresses": "api.networking.network_addresses",
    "api.network_addresses:Room": "api.networking.network_addresses:AddressRange",
    "api.network_addresses:rooms": "api.networking.network_addresses:ranges",
    "api.network_addresses:told_key": "api.networking.network_addresses:reference_key",
    "api.networks:CARRIED": "api.networks:OVERLAY_DRIVERS",
    "api.networks:NAMED_SECONDS": "api.networks:DNS_TTL_SECONDS",
    "api.networks:UNAVAILABLE": "api.released_helpers:NETWORK_UNAVAILABLE",
    "api.networks:can_carry": "api.networks:can_attach",
    "api.networks:carried_by": "api.networks:overlay_drivers",
    "api.networks:carries_overlay": "api.networks:has_docker_overlay",
    "api.node_loss": "api.lifecycle.node_loss",
    "api.nodes:SHUTTING_DOWN": "api.conditions:NodeCondition.SHUTTING_DOWN.prefix",
    "api.nodes:SHUT_DOWN": "api.conditions:NodeCondition.SHUT_DOWN.prefix",
    "api.nodes:is_of_another_kind": "api.nodes:is_foreign",
    "api.one_off": "api.lifecycle.one_off",
    "api.option_support": "api.settings.option_support",
    "api.option_types": "api.settings.option_types",
    "api.options": "api.settings.options",
    "api.payload_versions": "api.releases.payload_versions",
    "api.payload_versions:family": "api.releases.payload_versions:base_name",
    "api.payload_versions:following": "api.releases.payload_versions:next_version",
    "api.payload_versions:move": "api.releases.payload_versions:update_references",
    "api.payload_versions:number": "api.releases.payload_versions:version_number",
    "api.payloads": "api.releases.payloads",
    "api.payloads:TOO_MANY_BYTES": "api.releases.payloads:SIZE_LIMITS",
    "api.payloads:size_fault": "api.releases.payloads:size_error",
    "api.placement_keys": "api.scheduling.placement_keys",
    "api.placement_keys:doubts": "api.scheduling.placement_keys:find_mistakes",
    "api.releases.canaries:describe": "api.releases.canary_health:describe",
    "api.releases.canaries:find_problem": "api.releases.canary_health:find_problem",
    "api.releases.reports:has_output": "api.replicas.failures:has_output",
    "api.releases.verdicts:CRASH_LOOP_THRESHOLD": "api.replicas.loops:THRESHOLD",
    "api.releases.verdicts:MIN_UPTIME_HINT": "api.replicas.state:MIN_UPTIME_HINT",
    "api.reloads": "api.lifecycle.reloads",
    "api.reloads:FAILED": "api.conditions:TaskCondition.RELOAD_FAILED.prefix",
    "api.reloads:requested_at": "api.task_labels:TaskLabel.RELOAD.read",
    "api.resources": "api.scheduling.resources",
    "api.restarts": "api.lifecycle.task_restarts",
    "api.restarts:local_restarts": "api.conditions:local_restarts",
    "api.restarts:set_local_restarts": "api.conditions:set_local_restarts",
    "api.revisions": "api.releases.revisions",
    "api.routing_mesh": "api.networking.routing_mesh",
    "api.runs": "api.jobs.runs",
    "api.runs:WRONG_SECONDS": "api.jobs.runs:CLOCK_JUMP_SECONDS",
    "api.runs:begin_anew": "api.jobs.runs:reset_schedule",
    "api.runs:is_aftermath": "api.jobs.runs:is_failure_hook",
    "api.runs:is_at_work": "api.jobs.runs:is_running",
    "api.runs:rests": "api.jobs.runs:is_idle",
    "api.runs:say_busy": "api.jobs.runs:report_overlap",
    "api.runs:take_spec": "api.jobs.runs:apply_spec_change",
    "api.runtime.data_locks": "api.released_helpers",
    "api.runtime.data_locks:conflict": "api.replicas.overlap:share_lock",
    "api.said": "api.equality",
    "api.schedules": "api.jobs.schedules",
    "api.security_options": "api.runtime.security_options",
    "api.service_warnings": "api.settings.service_warnings",
    "api.services:MOST_TASKS": "api.services:MAX_TASKS",
    "api.services:WATCHING": "api.released_helpers:WATCHING",
    "api.services:update_ended": "api.services:update_completed",
    "api.services:update_under_way": "api.services:update_in_progress",
    "api.services:update_watches": "api.services:monitoring_step",
    "api.shutdown": "api.lifecycle.shutdown",
    "api.shutdown:RESTARTING": "api.conditions:NodeCondition.RESTARTING.prefix",
    "api.signals": "api.runtime.signals",
    "api.sizes:MOST_BYTES": "api.sizes:MAX_BYTES",
    "api.spec_diff": "api.releases.spec_diff",
    "api.stopping": "api.lifecycle.stopping",
    "api.task_logs": "api.runtime.task_logs",
    "api.tasks:KEPT_ON": "api.conditions:TaskCondition.KEPT.prefix",
    "api.tasks:PINNED_TO": "api.conditions:TaskCondition.PINNED.prefix",
    "api.tasks:WAITS_FOR_NODE": "api.released_helpers:WAITS_FOR_NODE",
    "api.tasks:gone": "api.tasks:engine_lost_message",
    "api.tasks:is_of_job": "api.tasks:belongs_to_job",
    "api.tasks:is_of_service": "api.tasks:belongs_to_service",
    "api.tasks:lived_seconds": "api.tasks:uptime_seconds",
    "api.tasks:mark_stopping": "api.conditions:TaskCondition.STOPPING.write",
    "api.tasks:went_with_its_engine": "api.tasks:lost_engine",
    "api.templates.fields:formatted": "api.templates.fields:format_value",
    "api.templates.functions:miscounted": "api.templates.functions:check_argument_count",
    "api.templates.lexer:pieces": "api.templates.lexer:tokenize",
    "api.templates.quoting:quoted": "api.templates.quoting:quote",
    "api.templates.values:shown": "api.templates.values:to_string",
    "api.times:written": "api.times:format_duration",
    "api.vitals": "api.scheduling.vitals",
    "api.vitals:heard": "api.scheduling.vitals:from_metadata",
    "api.vitals:said": "api.scheduling.vitals:to_metadata",
    "api.words": "api.display.words",
    "clock": "common.clock",
    "config:MANY": "config:LIST_OPTIONS",
    "node.crew": "node.worker_group",
    "node.crew:Crew": "node.worker_group:WorkerGroup",
    "node.node:Means": "node.node:Dependencies",
    "node.notify": "system.service_managers.notify",
    "node.phases:MOVES": "node.phases:TRANSITIONS",
    "node.phases:after": "node.phases:next_phase",
    "node.plan:briefs": "node.plan:config_messages",
    "node.plan:with_news": "node.plan:with_identity",
    "node.run:PATIENCE_SECONDS": "node.run:READY_TIMEOUT_SECONDS",
    "node.signals:Wish": "node.signals:Request",
    "node.signals:Wishes": "node.signals:RequestQueue",
    "node.signals:listen_for_signals": "node.released_helpers:listen_for_signals",
    "node.signals:watch_supervisord": "node.released_helpers:watch_supervisord",
    "state_dir": "state.state_dir",
    "supervision.restarts": "supervision.worker_restarts",
}
_MODULES = {f"swarmd.{old.partition(':')[0]}" for old in LOCATIONS}


def _resolve(location: str) -> object:
    from pkgutil import resolve_name  # noqa: PLC0415 - deferred for startup time

    return resolve_name(f"swarmd.{location}")


def _add_names(module: ModuleType, released_as: str) -> None:
    """Make the module resolve its released names on first use."""
    prefix = f"{released_as}:"
    names = {
        old.removeprefix(prefix): new for old, new in LOCATIONS.items() if old.startswith(prefix)
    }

    def get(name: str) -> object:
        if name == "__all__":
            return [*(key for key in vars(module) if not key.startswith("_")), *names]
        if name not in names:
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
        return _resolve(names[name])

    if names:
        vars(module)["__getattr__"] = get


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        released_as = self.name.removeprefix("swarmd.")
        if released_as in LOCATIONS:
            module = sys.modules[self.name] = import_module(f"swarmd.{LOCATIONS[released_as]}")
        else:
            super().exec_module(module)
        _add_names(module, released_as)


class Finder:
    """The entry in `sys.meta_path` for the modules in the table."""

    def find_spec(self, name: str, path: list[str] | None, _: object = None) -> ModuleSpec | None:
        if name not in _MODULES:
            return None
        spec = PathFinder.find_spec(name, path) or ModuleSpec(name, None)
        spec.loader = _Loader(name, spec.origin or "")
        return spec
