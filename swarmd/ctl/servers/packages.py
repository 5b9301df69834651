"""Read a release file that deploy/build wrote, and install it on a server."""

import gzip
import io
import re
import shlex
import tarfile
import zlib
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self

from swarmd.ctl.remote.shell import Shell
from swarmd.errors import InvalidArgumentError

_AR_MAGIC: Final = b"!<arch>\n"
_AR_HEADER_BYTES: Final = 60
_AR_SIZE: Final = slice(48, 58)
_LOCK_SECONDS: Final = 600

# The timeout option does not cover the lock of the lists. Other failures of the update are ignored,
# because the old lists may suffice.
APT_INSTALL: Final = f"""
apt_install() {{
  for _ in $(seq {_LOCK_SECONDS}); do
    case $(LC_ALL=C apt-get -qq update 2>&1) in *"Could not get lock"*) sleep 1;; *) break;; esac
  done
  NEEDRESTART_SUSPEND=1 apt-get install -qq --no-remove -o DPkg::Lock::Timeout={_LOCK_SECONDS} \\
    -o DPkg::Use-Pty=0 -o DPkg::Options::=--force-confold "$@"
}}
"""
"""Defines the shell function `apt_install ARGUMENT...`, which never prompts."""

_INSTALL_DEBIAN: Final = f"""{APT_INSTALL}
command -v apt-get >/dev/null || {{ echo "this host has no apt: use the .tar.gz bundle"; exit 1; }}
apt_install --reinstall --allow-downgrades "$copy/swarmd.deb"
"""
_INSTALL_BUNDLE: Final = f"""
echo 'DPkg::Lock::Timeout "{_LOCK_SECONDS}";' >"$copy/apt.conf"
tar -xzf "$copy/swarmd.tar.gz" -C "$copy" &&
  APT_CONFIG="$copy/apt.conf" bash "$copy"/swarmd-*/install
"""


@dataclass(frozen=True, slots=True)
class Package:
    """swarmd's Debian package or bundle."""

    version: str
    content: bytes = field(repr=False)

    @classmethod
    def read(cls, path: Path) -> Self:
        """Read a file, or raise InvalidArgumentError. The client may not have dpkg."""
        try:
            content = path.read_bytes()
        except OSError as error:
            raise InvalidArgumentError(f"cannot read package {path}: {error.strerror}") from error
        try:
            if content.startswith(_AR_MAGIC):
                _, control, _data, *_ = _ar_members(content)
                pattern = r"(?s)\APackage: swarmd$.*?^Version: (\S+)$"
                return cls(_search(control, r"(\./)?control", pattern), content)
            archive = gzip.decompress(content)  # also detects an incomplete file
            return cls(_search(archive, r"swarmd-[^/]+/bundle\.env", r'^version="(\S+)"'), content)
        except (ValueError, OSError, EOFError, tarfile.TarError, zlib.error) as error:
            raise InvalidArgumentError(
                f"{path} is not a complete swarmd package: use the swarmd_VERSION_ARCH.deb or"
                " swarmd-VERSION-linux-ARCH.tar.gz that deploy/build writes"
            ) from error


async def stage(shell: Shell, package: Package) -> str:
    """Copy a package to a server, and return a script that installs it and deletes the copy.

    The script does not restart the node.
    """
    is_debian = package.content.startswith(_AR_MAGIC)
    name = "swarmd.deb" if is_debian else "swarmd.tar.gz"
    upload = f"""
        copy=$(mktemp -d /var/tmp/swarmd-package.XXXXXX)
        trap 'rm -rf "$copy"' EXIT
        cat >"$copy/{name}"
        [ "$(wc -c <"$copy/{name}")" = {len(package.content)} ]
        chmod -R u=rwX,go=rX "$copy"
        echo "$copy"
        trap - EXIT
    """
    copy = await shell.check("store the package", upload, package.content)
    install = _INSTALL_DEBIAN if is_debian else _INSTALL_BUNDLE
    return uninterrupted(f"""copy={shlex.quote(copy)}; trap 'rm -rf "$copy"' EXIT{install}""")


def uninterrupted(script: str) -> str:
    """Delay a script's output until its end, so that a lost connection cannot interrupt dpkg."""
    run = f"sh -ec {shlex.quote(script)} 2>&1"
    return f'(status=0; output=$({run}) || status=$?; printf "%s\\n" "$output"; exit $status)'


def _ar_members(content: bytes) -> list[bytes]:
    """Return the files of an ar archive, or raise ValueError."""
    stream, members = io.BytesIO(content), []
    stream.seek(len(_AR_MAGIC))
    while header := stream.read(_AR_HEADER_BYTES):
        size = int(header[_AR_SIZE])
        members.append(stream.read(size))
        if len(members[-1]) != size:
            raise ValueError("the archive is incomplete")
        stream.read(size % 2)
    return members


def _search(archive: bytes, name: str, pattern: str) -> str:
    """Return the pattern's group in the matching file of a tar archive, or raise ValueError."""
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        for member in tar:
            file = member.isfile() and re.fullmatch(name, member.name) and tar.extractfile(member)
            if file and (match := re.search(pattern, file.read().decode(), re.MULTILINE)):
                return match[1]
    raise ValueError("the archive has no version")
