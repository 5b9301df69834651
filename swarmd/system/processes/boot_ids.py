"""Identify a boot, and a process across boots."""

from pathlib import Path

from swarmd.system.processes import proc_stat


def kernel_boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def boot_time() -> float:
    """Return when the init process started, which in a container is later than the kernel."""
    import psutil  # noqa: PLC0415 - deferred for startup time

    try:
        return float(psutil.Process(1).create_time())
    except psutil.Error:  # /proc may hide other users' processes
        return float(psutil.boot_time())


def process_identity(pid: int) -> str:
    """Return a value that no other process with this PID has, in any boot, or "" if unknown."""
    try:
        boot = kernel_boot_id()
        start_ticks = proc_stat.read(pid)[proc_stat.START_TIME]
    except OSError:
        return ""
    return f"{boot}/{int(start_ticks)}"
