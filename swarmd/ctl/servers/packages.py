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
_LOCK_FILES: Final = "/var/(lib|cache)/(dpkg|apt/.*)/lock"

# dpkg keeps an edited configuration file instead of failing at its prompt; the other two values are
# its defaults. needrestart would restart swarmd's unit, and with it every task.
APT_ENVIRONMENT: Final = f"""
export DPKG_FORCE=confold,downgrade,security-mac NEEDRESTART_SUSPEND=1
export APT_CONFIG=/run/swarmd-apt.conf
printf '%sDPkg::Lock::Timeout "{_LOCK_SECONDS}";\\n' "" Binary::apt:: >"$APT_CONFIG"
"""
"""Makes apt wait for dpkg's lock, and never prompt."""

# apt's timeout covers neither its own locks nor a direct call of dpkg. Automatic upgrades release
# the locks between their steps, so one free moment is not enough after a wait.
WAIT_FOR_APT: Final = f"""(
  needed=1
  for second in $(seq {_LOCK_SECONDS}); do
    if holder=$(lslocks -nro COMMAND,PID,PATH | grep -Em 1 ' {_LOCK_FILES}'); then
      set -- $holder
      [ "$second" != 1 ] || echo "waiting for $1 (PID $2) to release $3"
      needed=3
    else
      needed=$((needed - 1))
      [ "$needed" != 0 ] || exit 0
    fi
    sleep 1
  done
  echo "timed out after {_LOCK_SECONDS} s: $1 (PID $2) still uses the package manager"
  exit 1
)"""
"""A shell command that waits until no other program holds a lock of apt or dpkg."""

# A failure of the update is ignored, because the old lists may suffice.
APT_INSTALL: Final = f"""{APT_ENVIRONMENT}
apt_install() {{
  {WAIT_FOR_APT}
  apt-get -qq update >/dev/null 2>&1 || true
  apt-get install -qq --no-remove -o DPkg::Use-Pty=0 "$@"
}}
"""
"""Defines the shell function `apt_install ARGUMENT...`, which never prompts."""

_INSTALL_DEBIAN: Final = f"""{APT_INSTALL}
command -v apt-get >/dev/null || {{ echo "this host has no apt: use the .tar.gz bundle"; exit 1; }}
apt_install --reinstall --allow-downgrades "$copy/swarmd.deb"
"""
_INSTALL_BUNDLE: Final = f"""{APT_ENVIRONMENT}
{WAIT_FOR_APT}
tar -xzf "$copy/swarmd.tar.gz" -C "$copy" && bash "$copy"/swarmd-*/install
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
