"""A lint rule: code that runs as root next to a task's files does not open them by path."""

import ast

import pytest

from tests.support.paths import ROOT

AGENT = ROOT / "workers/agent"
PACKAGES = ("artifacts", "executors")
FOLLOW_LINKS = {
    *("open", "read_bytes", "read_text", "write_bytes", "write_text", "touch", "copyfile"),
    *("chmod", "chown", "lchown", "mkdir", "makedirs", "unlink", "walk", "rglob", "extractall"),
}
KERNEL_PATHS = ("/proc/", "/sys/", "os.devnull")
# Add a call only if no task controls any part of its path, or if it runs as the task's user.
# Otherwise use swarmd.system.files.trusted_paths or swarmd.system.trees.
REVIEWED = {
    # Entries of directories that only the node can write to.
    "artifacts/cache.py": "open read_bytes unlink",
    "artifacts/installer.py": "chmod chown mkdir",
    "artifacts/links.py": "unlink",
    "artifacts/writable.py": "chown mkdir",
    "docker/cluster_socket.py": "chmod chown unlink",
    "docker/dns/files.py": "mkdir open",
    "docker/files.py": "chmod mkdir open",
    "docker/ownership.py": "mkdir",
    "docker/pair_socket.py": "unlink",
    "docker/run_markers.py": "mkdir read_bytes",
    "engine_bridges.py": "read_text",
    "supervisor/planner.py": "mkdir",
    "supervisor/credentials.py": "chmod chown mkdir open walk",
    "supervisor/line_times.py": "open unlink",
    "supervisor/link.py": "unlink",
    "supervisor/log_files.py": "open",
    "supervisor/output.py": "open",
    "supervisor/plugin/task.py": "touch",
    "supervisor/port_allocator.py": "read_text",
    "supervisor/rotating_log.py": "mkdir open unlink",
    "supervisor/task_files.py": "chown",
    # The node's own entries in /run or in a sticky directory.
    "supervisor/plugin/notify.py": "chmod unlink",
    # Inside a chroot that only root can change.
    "supervisor/plugin/socket_file.py": "mkdir",
    # The host's configuration and cgroups.
    "docker/dns/contents.py": "read_bytes read_text",
    "supervisor/cgroup.py": "mkdir open read_text walk write_text",
    "supervisor/isolation.py": "mkdir",
    "supervisor/plugin/child.py": "open",
    "supervisor/plugin/network_namespace.py": "open",
    "supervisor/resolver.py": "read_text",
    "supervisor/system_locale.py": "read_bytes",
    # One name in an open directory, with flags that follow no link.
    "supervisor/log_paths.py": "open",
    "supervisor/plugin/mounts.py": "open",
    # As the task's user.
    "supervisor/plugin/execute.py": "open",
    # Not a path.
    "supervisor/exec_runner.py": "open",
    "supervisor/plugin/log_forwarder.py": "open",
    "supervisor/plugin/output.py": "open",
    "supervisor/plugin/tasks.py": "open",
}


def calls_by_path(source: str) -> set[str]:
    names = set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(ast.Name(name) | ast.Attribute(_, name)) if name in FOLLOW_LINKS:
                text = ast.unparse(node)
                never_follows = name in ("mkdir", "unlink") or "O_NOFOLLOW" in text
                is_safe = "dir_fd=" in text and never_follows
                if not is_safe and not any(path in text for path in KERNEL_PATHS):
                    names.add(name)
    return names


def test_calls_that_follow_links_are_reviewed():
    violations = [
        f"{module}: {name}"
        for package in PACKAGES
        for path in sorted((AGENT / package).rglob("*.py"))
        if (module := str(path.relative_to(AGENT)).removeprefix("executors/"))
        for name in sorted(calls_by_path(path.read_text()))
        if name not in REVIEWED.get(module, "").split()
    ]
    assert [] == violations


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("open(path); path.read_text(); os.chown(path, 1, 1)", {"open", "read_text", "chown"}),
        ("os.open(name, os.O_RDONLY, dir_fd=parent)", {"open"}),
        ("os.open(path, os.O_NOFOLLOW)", {"open"}),
        ("os.open(name, os.O_NOFOLLOW, dir_fd=parent); os.fchown(file, 1, 1)", set()),
    ],
)
def test_rule(source: str, expected: set[str]):
    assert expected == calls_by_path(source)
