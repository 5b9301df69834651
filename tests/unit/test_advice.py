"""Each command that a message recommends exists, and a test follows that advice."""

import re

import click

from tests.support.manual.advice import resolve, signature
from tests.support.manual.source_advice import REPORTS, VALUE, recommendations
from tests.support.paths import ROOT

NOT_ADVICE = (
    "swarmctl dial-stdio",
    "swarmctl version",
    "swarmd chaos",
    "swarmd doctor --json",
    "swarmd run",
    "swarmd status --json",
)
"""Messages and scripts name these commands, but not as the fix for a problem."""
RUN_ELSEWHERE = {
    "swarmctl cluster join-token -q": "interop/migration/test_guide.py",
    "swarmctl cluster update --autolock": "integration/security/test_autolock.py",
    "swarmctl cluster update --no-autolock": "packages/rolls/reboots.py",
    "swarmctl network create": "integration/networks/test_subnets.py",
    "swarmctl network create --ingress": "integration/docker_docs/test_service_update.py",
    "swarmctl network move": "interop/migration/test_guide.py",
    "swarmctl network rm": "interop/test_overlay_networks.py",
    "swarmctl node add": "packages/node_add.py",
    "swarmctl node add --manager": "packages/server_life.py",
    "swarmctl node convert": "interop/migration/test_guide.py",
    "swarmctl node demote": "faults/test_three_managers.py",
    "swarmctl node drain --wait": "integration/cluster/test_maintenance.py",
    "swarmctl node pair": "interop/migration/test_guide.py",
    "swarmctl node retire": "packages/server_life.py",
    "swarmctl node roll": "packages/rolls/reboots.py",
    "swarmctl node roll --reboot": "packages/rolls/reboots.py",
    "swarmctl service inspect": "integration/daily/test_start.py",
    "swarmctl service scale": "integration/clients/test_swarmctl.py",
    "swarmctl service signal": "integration/services/test_process_control.py",
    "swarmctl stats": "integration/monitoring/test_alerts_and_stats.py",
    "swarmctl ui --end": "integration/access/test_dashboard.py",
    "swarmctl volume create": "integration/cluster/test_volumes.py",
    "swarmd deploy": "integration/supervisorctl/test_access.py",
    "swarmd deploy --env-file": "integration/supervisorctl/test_endpoint.py",
    "swarmd exec": "integration/services/test_exec.py",
    "swarmd explain": "faults/test_daily_upgrade.py",
    "swarmd import": "interop/migration/test_guide.py",
    "swarmd join --join-token-file": "packages/node_add.py",
    "swarmd restore": "faults/test_backup.py",
    "swarmd restore --force": "unit/cli/test_restore.py",
    "swarmd start --force-new-cluster": "faults/test_three_managers.py",
    "swarmd start --join-addr --join-token-file": "integration/cluster/test_joining.py",
}
"""These tests check the command's effect, but do not take the command from a message."""
BUILT_AT_RUN_TIME = {"swarmctl node update", "swarmctl service update"}
"""The flags of these commands are not literals in the source."""


def is_valid(line):
    command, _, words = resolve(line)
    if isinstance(command, click.Group) and words[:1] == [VALUE]:
        return True
    options = command.get_params(click.Context(command))
    flags = {flag for option in options for flag in (*option.opts, *option.secondary_opts)}
    if isinstance(command, click.Group) and words and words[0] not in flags:
        return False
    return all(word in flags for word in signature(line).split() if word.startswith("-"))


def advice():
    return [line for line in recommendations() if not line.startswith(NOT_ADVICE)]


def test_recommended_commands_and_flags_exist():
    assert [line for line in advice() if not is_valid(line)] == []


def test_a_test_follows_each_recommended_command():
    tests = "".join(path.read_text() for path in (ROOT / "tests").rglob("test_*.py"))
    followed = re.findall(r'follow\((?:[^()]|\([^()]*\))*?"(swarm(?:d|ctl) [^"]+)"', tests)
    recommended = {
        signature(line)
        for line in advice()
        if not isinstance(resolve(line)[0], click.Group) and "--help" not in line
    }
    assert recommended - {*followed, *REPORTS, *BUILT_AT_RUN_TIME} == RUN_ELSEWHERE.keys()
    assert all((ROOT / "tests" / path).exists() for path in RUN_ELSEWHERE.values())
