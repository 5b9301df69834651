"""Checks of the node's problems, and of the host's programs, cgroups, clock and boot."""

import ctypes
import os
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import psutil

from swarmd.cli.doctor import files
from swarmd.cli.doctor.findings import Finding, error, ok, skipped, warning
from swarmd.cli.node_report import NodeReport
from swarmd.cli.preflight import uses_saved_options
from swarmd.cli.systemd import OBSTACLE_FIX, UNIT, boot_entries, describe_obstacles, find_unit
from swarmd.config import NodeConfig
from swarmd.ctl.boot import boot_advice, node_sections
from swarmd.ctl.supervisord import predecessor
from swarmd.security.certificates import parse_chain, root_validity_error, validity_error
from swarmd.state.state_dir import StateDir
from swarmd.system.distribution import install_hint, ntp_hint
from swarmd.system.etcd_program import NoUsableEtcdError, find_etcd
from swarmd.system.libc import LIBC
from swarmd.system.sandbox import sandbox_support

_NETWORK_PROGRAMS: Final = ("ip", "bridge", "nft", "unshare")
_CONTROLLERS: Final = frozenset({"cpu", "memory", "pids"})
_TIME_ERROR: Final = 5  # adjtimex(2): the clock is not synchronized
_TIMEX_BYTES: Final = 512  # larger than struct timex on any architecture


def check_node(config: NodeConfig) -> Iterator[Finding]:
    """List the problems that the running node reports."""
    report = NodeReport.read(StateDir(config.state_dir))
    fix = "correct the cause, which `swarmd logs` may describe further; the node keeps retrying"
    for problem in report.problems:
        yield (warning if problem["warning"] else error)(problem["message"], fix)
    if report.is_blocked:
        yield error(report.facts["obstacle"], fix)
    elif not report.problems:
        yield ok("the node reports no problem") if report.alive else skipped("it is not running")


def check_programs(config: NodeConfig) -> Iterator[Finding]:
    """Check for the programs that overlay networks and multiple managers require."""
    if config.networks != "off":
        yield _network_programs()
    if config.store == "sqlite":
        yield skipped("etcd is not used with --store sqlite")
        return
    try:
        yield ok(f"etcd {find_etcd().version} is installed")
    except NoUsableEtcdError as cause:
        if config.store == "etcd" or StateDir(config.state_dir).quorum.exists():
            yield error(cause.problem, cause.fix)
        elif shutil.which("etcd"):
            yield warning(cause.problem, cause.fix)
        else:
            yield skipped(f"only a cluster with several managers needs etcd: {cause.fix}")


def _network_programs() -> Finding:
    if os.geteuid() != 0:
        return warning(
            "overlay networks and the routing mesh require root",
            "run the node as root, or start it with --networks off",
        )
    if missing := [name for name in _NETWORK_PROGRAMS if not shutil.which(name)]:
        return warning(
            f"overlay networks and published ports are unavailable: {', '.join(missing)} not found",
            install_hint(*missing),
        )
    return ok(f"{', '.join(_NETWORK_PROGRAMS)} are installed")


def check_cgroups(_config: NodeConfig) -> Iterator[Finding]:
    """Check that resource limits can be applied to host processes."""
    mount_points: dict[str, str] = {}
    for mount in psutil.disk_partitions(all=True):
        if mount.fstype == "cgroup2":
            controllers = Path(mount.mountpoint, "cgroup.controllers").read_text().split()
            mount_points |= dict.fromkeys(controllers, mount.mountpoint)
        elif mount.fstype == "cgroup":
            mount_points |= dict.fromkeys(mount.opts.split(","), mount.mountpoint)
    if missing := sorted(_CONTROLLERS - mount_points.keys()):
        yield warning(
            f"resource limits cannot be applied: missing cgroup controllers: {', '.join(missing)}",
            "mount /sys/fs/cgroup, and remove cgroup_disable from the kernel command line",
        )
    elif not all(os.access(mount_points[name], os.W_OK) for name in _CONTROLLERS):
        yield warning(
            "this user cannot create the cgroups that resource limits require",
            "run the node as root, or in a systemd unit with Delegate=yes",
        )
    else:
        yield ok("the cpu, memory and pids controllers are available")


def check_sandbox(_config: NodeConfig) -> Iterator[Finding]:
    """Check that the kernel can confine host processes."""
    obstacle = sandbox_support.find_obstacle()
    if obstacle is None:
        yield ok("host processes can be sandboxed")
        return
    features = "--sandbox" if obstacle.allows_mounts else "a sandbox, protected paths or mounts"
    yield warning(f"host processes with {features} cannot run here: {obstacle.cause}", obstacle.fix)


def check_clock(_config: NodeConfig) -> Iterator[Finding]:
    """Check that the kernel considers its clock synchronized."""
    state = LIBC.adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES))
    if state == -1:
        yield skipped(f"cannot read the clock state: {os.strerror(ctypes.get_errno())}")
    elif state == _TIME_ERROR:
        yield warning(
            "the clock is not synchronized; certificates and schedules depend on it",
            ntp_hint(),
        )
    else:
        yield ok("the clock is synchronized")


def check_certificate(config: NodeConfig) -> Iterator[Finding]:
    """Check that the root CA and this node's certificate are valid at this host's time."""
    state_dir, now = StateDir(config.state_dir), time.time()
    if not state_dir.node_certificate.exists():
        yield skipped("this node has no certificate yet")
        return
    certificate = parse_chain(state_dir.node_certificate.read_bytes())[0]
    set_clock = "set the clock with `timedatectl set-ntp true`; if it is correct,"
    if problem := root_validity_error(state_dir.root_ca.read_bytes(), now):
        yield error(problem, f"{set_clock} run `swarmctl ca rotate` on a manager")
    elif problem := validity_error("this node's certificate", certificate, now):
        fix = "start the node, which replaces the certificate. A worker may need --join-token"
        yield error(problem, f"{set_clock} {fix}")
    else:
        yield ok(f"the certificate is valid until {certificate.not_valid_after_utc:%Y-%m-%d}")


def check_boot(config: NodeConfig) -> Iterator[Finding]:
    """Check that exactly one supervisor starts the node when the host boots."""
    state_dir = StateDir(config.state_dir)
    unit, entries = find_unit(state_dir), boot_entries(state_dir)
    sections = {
        section: predecessor.find(section.conf)
        for section in node_sections.find(state_dir.root)
        if section.autostart
    }
    # Without a unit, a script may start a supervisord that is running now.
    active = {
        item: old for item, old in sections.items() if old and (old.is_enabled or not old.unit)
    }
    if active and len(active) + len(entries) > 1:
        entries |= {str(section): f"{section.removal} and `swarmd start`" for section in active}
        yield warning(
            f"{' and '.join(entries)} compete to start this node at boot",
            f"to keep only one, {'; or '.join(entries.values())}",
        )
    elif unit and unit.enabled and NodeReport.read(state_dir).runs_outside(unit.main_pid):
        stop = "swarmd stop --tasks" if unit.is_personal else "swarmd stop"
        yield warning(
            f"the node runs outside {UNIT}, so a reboot may stop its programs in no order",
            f"run `{stop}`, and then `{unit.command} start swarmd`",
        )
    elif UNIT in entries:
        yield ok(f"{UNIT} is enabled")
    elif entries:
        yield ok("your crontab starts this node at boot")
    elif section := next((item for item in active if active[item].is_enabled), None):
        if obstacles := describe_obstacles(active[section].unit):
            yield warning(obstacles, OBSTACLE_FIX)
        else:
            yield ok(f"{active[section].unit} is enabled, and has {section}")
    elif sections or not uses_saved_options(state_dir):
        yield warning(
            "the node belongs to your own supervisord, and no enabled unit starts it at boot",
            "enable the unit of your supervisord, and set autostart=true in the node's section",
        )
    elif unit:
        yield warning(f"{UNIT} is not enabled at boot", f"{unit.command} enable swarmd")
    elif not any(files.check_units(config.state_dir)):  # that check has the right fix
        yield warning("nothing starts this node at boot", boot_advice.fix(config.state_dir))
