"""Run the checks and print their findings."""

import json
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Final

import click
import psutil

from swarmd.cli import preflight
from swarmd.cli.doctor import disk, files, host, network, proxy, rules, stacks, subnets
from swarmd.cli.doctor.findings import Finding, Severity, error, skipped
from swarmd.cli.join_settings import with_join_settings
from swarmd.cli.last_options import last_options
from swarmd.cli.node_report import NodeReport
from swarmd.cli.node_selection import CONFIG_OPTION, STATE_DIR_OPTION
from swarmd.cli.options import is_explicit, node_config
from swarmd.config import NodeConfig
from swarmd.errors import ExitStatus, SwarmError
from swarmd.state.state_dir import StateDir

_CHECKS: Final[dict[str, Callable[[NodeConfig], Iterable[Finding]]]] = {
    "node": host.check_node,
    "programs": host.check_programs,
    "cgroups": host.check_cgroups,
    "sandbox": host.check_sandbox,
    "ports": network.check_ports,
    "proxy": proxy.check_proxy,
    "rules": rules.check_rules,
    "firewall": network.check_firewall,
    "subnets": subnets.check_subnets,
    "disk": disk.check_disk,
    "clock": host.check_clock,
    "tls": host.check_certificate,
    "boot": host.check_boot,
    "files": files.check_files,
    "managers": network.check_managers,
    "stacks": stacks.check_stacks,
}
_COLORS: Final = {Severity.OK: "green", Severity.WARNING: "yellow", Severity.ERROR: "red"}


@click.command(short_help="Check this host and print a fix for each problem.")
@CONFIG_OPTION
@STATE_DIR_OPTION
@click.option("--json", "as_json", is_flag=True, help="Print the findings as a JSON array.")
def doctor(config: Path | None, state_dir: Path, as_json: bool) -> None:
    """Check that this host can run a node, and print a fix for each problem.

    Lists the node's problems. Checks the configuration file, required programs, cgroups, ports,
    HTTPS proxy, nftables rules, firewall, subnets, disk, clock, certificate, start at boot, the
    files that swarmd has installed, the connection to the managers, and the defaults that stacks
    keep. The node does not need to be running, and nothing is changed.

    Exit status: 1 if any check reports an error, otherwise 0.
    """
    is_given = is_explicit(
        click.get_current_context(), "config"
    )  # A saved file overrides the default.
    findings = list(_run_checks(StateDir(state_dir), config if is_given else None))
    if as_json:
        rows = [{"check": check, **asdict(finding)} for check, finding in findings]
        click.echo(json.dumps(rows, indent=2))
    else:
        for check, finding in findings:
            severity = click.style(f"{finding.severity:9}", fg=_COLORS.get(finding.severity))
            click.echo(f"{severity}{check:10}{finding.message}")
            if finding.fix:
                click.echo(f"{'':19}Fix: {finding.fix}")
    if any(finding.severity is Severity.ERROR for _, finding in findings):
        raise SystemExit(ExitStatus.FAILED)


def _run_checks(state_dir: StateDir, config_file: Path | None) -> Iterator[tuple[str, Finding]]:
    config = _running_options(state_dir)
    try:
        next_config = _next_options(state_dir, config_file)
        config = config or next_config
    except click.ClickException as cause:
        fix = "correct the configuration file, or run `swarmd start --forget-options`"
        yield "options", error(f"the next start will fail: {cause.format_message()}", fix)
    if config is None:
        return
    for name, check in _CHECKS.items():
        try:
            for finding in check(config):
                yield name, finding
        except (SwarmError, OSError, psutil.Error, click.ClickException) as cause:
            yield name, skipped(f"cannot run this check: {cause}")


def _running_options(state_dir: StateDir) -> NodeConfig | None:
    report = NodeReport.read(state_dir)
    if report.alive and "options" in report.facts:
        options = {**report.facts["options"], "state_dir": str(state_dir.root)}
        return NodeConfig.from_json(json.dumps(options))
    return None


def _next_options(state_dir: StateDir, config_file: Path | None) -> NodeConfig:
    """Return the options of the next start, which may follow a crash. Raise ClickException."""
    variables = last_options(state_dir)
    if config_file:
        variables["SWARMD_CONFIG"] = str(config_file)
    ctx = preflight.parse_options(state_dir, variables)
    try:
        config = node_config(with_join_settings(ctx))
        preflight.check_values(config)
    except (click.ClickException, SwarmError) as cause:
        source = ctx.params["config"] or "saved options"
        raise click.ClickException(f"{source}: {cause}") from cause
    return config
