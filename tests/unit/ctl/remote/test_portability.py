"""swarmctl works on systems that lack Linux's interfaces, such as macOS and the BSDs."""

import ast
import subprocess
import sys
from pathlib import Path

from tests.support.paths import ROOT

# The standard library and the dependencies adapt to the real system, so they are imported first.
WITHOUT_LINUX = """
import asyncio, errno, fcntl, importlib, os, re, resource, select, shutil, signal, socket, ssl
import subprocess, sys, tarfile, tempfile, time
import grpc, psutil

LINUX = re.compile(
    r"O_(PATH|TMPFILE|NOATIME|DIRECT)$|.*pidfd|.*PIDFD|.*xattr|memfd_|MFD_|eventfd|splice|sched_"
    r"|setns|unshare|CLONE_|pipe2|[sg]etres[ug]id|fdatasync|posix_f|copy_file_range|getrandom|epoll"
    r"|EPOLL|SO_(PEERCRED|PASSCRED|BINDTODEVICE|MARK)|SCM_CREDENTIALS|AF_(NETLINK|PACKET)|prlimit"
    r"|SOCK_(CLOEXEC|NONBLOCK)|TCP_(USER_TIMEOUT|KEEPIDLE|QUICKACK)|CLOCK_BOOTTIME|SIGRT|SIGPWR"
    r"|sigwaitinfo|sigtimedwait|F_[SG]ETPIPE_SZ|F_.*SEAL|F_OFD_|ENOKEY|EUCLEAN|EREMOTEIO"
)
for module in (errno, fcntl, os, resource, select, signal, socket, time):
    for name in filter(LINUX.match, dir(module)):
        delattr(module, name)
sys.modules.update(dict.fromkeys(("ctypes", "swarmd.system.libc", "workers")))

def reject_proc(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        assert not str(arguments[0]).startswith(("/proc", "/sys")), arguments

sys.addaudithook(reject_proc)
"""


def run_without_linux(script: str, *args: str) -> None:
    command = [sys.executable, "-c", WITHOUT_LINUX + script, *args]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert 0 == result.returncode, result.stderr


def test_every_module_and_deferred_import_loads():
    """`boot` and `supervisord` act on a server, so only the way to them has to be portable."""
    paths = [
        path
        for path in sorted((ROOT / "swarmd/ctl").rglob("*.py"))
        if path.parent.name not in ("boot", "supervisord")
    ]
    modules = {".".join(path.relative_to(ROOT).with_suffix("").parts) for path in paths}
    imports = {
        ast.unparse(node)
        for path in paths
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Import | ast.ImportFrom)
        and "ctl.supervisord." not in ast.unparse(node)
    }
    run_without_linux("\n".join(sorted({*imports, *(f"import {name}" for name in modules)})))


def test_local_files_are_packed_and_extracted(tmp_path: Path):
    (tmp_path / "app/static").mkdir(parents=True)
    (tmp_path / "app/static/file").write_text("content")
    (tmp_path / "app/link").symlink_to("static/file")
    script = """
from pathlib import Path
from swarmd.features.artifacts.pack import LocalArtifact
from swarmd.system.files import archives

assert b"".join(LocalArtifact(Path(sys.argv[1], "app")).chunks())
chunks = archives.pack(f"{sys.argv[1]}/app", "copy", print, is_local=True)
archives.unpack(lambda: next(chunks, b""), sys.argv[1], print, confine=True, is_local=True)
"""
    run_without_linux(script, str(tmp_path))
    assert "content" == (tmp_path / "copy/link").read_text()
