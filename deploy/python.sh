# shellcheck shell=bash
# Shared functions for the deploy scripts: find Python, install packages and create virtual environments.

say() {
  if [ -t 2 ] && [ -z "${NO_COLOR-}" ]; then printf '\033[1m==> %s\033[0m\n' "$*" >&2; else printf '==> %s\n' "$*" >&2; fi
}
die() { printf '%s\n' "$*" >&2; exit 1; }

# A bundle has wheels instead of the source, and bundle.env, which deploy/build writes, describes them.
if [ -e bundle.env ]; then
  # shellcheck source=/dev/null
  . ./bundle.env
else
  # shellcheck disable=SC2034 # the scripts that source this file use it
  machine=$(uname -m)
  version=$(sed -n 's/^__version__ = "\(.*\)"/\1/p' swarmd/__init__.py)
  # shellcheck disable=SC2034
  oldest_live=$(sed -n 's/^OLDEST_LIVE: Final = "\(.*\)"/\1/p' swarmd/system/versions.py)
  # shellcheck disable=SC2034
  oldest_plugin=$(sed -n 's/^OLDEST_PLUGIN: Final = "\(.*\)"/\1/p' swarmd/system/versions.py)
  python_versions=$(sed -n 's/.*Python :: \(3\.[0-9]*\)".*/\1/p' pyproject.toml | sort -rV | xargs) # newest first
fi

# os_ids: print this system's ID and those of the systems that it is like, with a space around each.
# shellcheck source=/dev/null
os_ids() (. "${OS_RELEASE:-/etc/os-release}" 2>/dev/null; echo " ${ID-} ${ID_LIKE-} ")
uses_apt() { [[ $(os_ids) =~ \ (debian|ubuntu)\  ]]; }

# need_packages [COMMAND PACKAGE]…: install each Debian PACKAGE whose COMMAND fails, with sudo if necessary.
need_packages() {
  local missing=()
  while [ $# -gt 0 ]; do
    eval "$1" >/dev/null 2>&1 || missing+=("$2")
    shift 2
  done
  [ ${#missing[@]} -gt 0 ] || return 0
  uses_apt || die "install this system's equivalents of these Debian packages: ${missing[*]}"
  if [ "$(id -u)" = 0 ]; then
    install_packages "${missing[@]}" || die "could not install ${missing[*]}"
  else
    say "installing ${missing[*]} with sudo"
    sudo bash -c "$(declare -f apt_install); apt_install ${missing[*]@Q}" ||
      die "could not install ${missing[*]}. Run as root: apt-get install ${missing[*]}"
  fi
}

# install_packages PACKAGE…: deploy/testing.sh replaces this function.
install_packages() {
  say "installing $*"
  apt_install "$@"
}

apt_install() {
  # Without a network, the lists and the cache may still have the packages.
  apt-get update -qq >&2 || true
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >&2
}

python_version() { "$1" -c 'import sys; print("%d.%d" % sys.version_info[:2])' 2>/dev/null; }
has_venv() { "$1" -c 'import ensurepip, venv' 2>/dev/null; }
supported_pythons() { echo "Python ${python_versions##* } to ${python_versions%% *}"; }

# is_supported PYTHON [newer]: check an interpreter's version. With "newer", a clone also accepts an untested one.
is_supported() {
  local found
  found=$(python_version "$1") || return 1
  [[ " $python_versions " == *" $found "* ]] ||
    { [ -n "${2-}" ] && [ ! -e bundle.env ] && printf '%s\n' "${python_versions%% *}" "$found" | sort -CV; }
}

python_hint() {
  case $(os_ids) in
  *" ubuntu "*) echo "Run: apt-get install python3.11-venv" ;;
  *" debian "*) echo "Upgrade to Debian 12 or later" ;;
  *" amzn "*) echo "Run: dnf install python3.11" ;;
  *" rhel "* | *" fedora "*) echo "Run: dnf install python3.12" ;;
  *" suse "* | *" sles "*) echo "Run: zypper install python311" ;;
  *) echo "Install it with this system's package manager" ;;
  esac
}

# find_python: print the interpreter to use. The system's own come first, because another one may be in a
# home directory that other users cannot read. Debian's build also takes about 25% less time than pyenv's.
find_python() {
  local names candidate
  if [ -n "${PYTHON-}" ]; then
    is_supported "$PYTHON" newer ||
      die "PYTHON=$PYTHON is $(python_version "$PYTHON" || echo "not a Python interpreter"): swarmd needs $(supported_pythons)"
    real_python "$PYTHON"
    return
  fi
  read -ra names <<<"python3 python${python_versions// / python}"
  for candidate in "${names[@]/#//usr/bin/}" /opt/swarmd/current/bin/python "${names[@]}"; do
    # A maintainer script cannot run apt to add the venv module.
    if is_supported "$candidate" && { [ -z "${DPKG_MAINTSCRIPT_PACKAGE-}" ] || has_venv "$candidate"; }; then
      real_python "$candidate"
      return
    fi
  done
  if ! command -v python3 >/dev/null && uses_apt; then need_packages false python3; fi
  is_supported python3 newer || die "swarmd needs $(supported_pythons), but python3 is $(python_version python3 || echo missing).
$(python_hint), or select an interpreter with PYTHON=/path/to/python"
  real_python python3
}

# An environment must name python3.X, because it would break as soon as python3 became another version.
real_python() { "$1" -c 'import os, sys; print(os.path.realpath(sys.executable))'; }

# make_venv DIRECTORY [PYTHON]: create a virtual environment, or recreate one that an OS upgrade has broken.
make_venv() {
  local python=${2-}
  [ -n "$python" ] || python=$(find_python) || exit
  need_packages "has_venv ${python@Q}" "python$(python_version "$python")-venv"
  "$1/bin/python" -m pip --version >/dev/null 2>&1 || "$python" -I -m venv --clear "$1"
}

# pip_install DIRECTORY ARGUMENT…: run pip install in a virtual environment. With -I, packages on PYTHONPATH do not
# count as installed.
pip_install() { "$1/bin/python" -I -m pip --disable-pip-version-check install --quiet "${@:2}"; }

# install_locked DIRECTORY FILE [-e]: install this checkout or bundle with the dependency versions in a lock file.
install_locked() {
  if [ -e bundle.env ]; then
    local -x PIP_CONFIG_FILE=/dev/null # the host's constraints and indexes do not apply
    pip_install "$1" --no-cache-dir --no-index --find-links wheels --require-hashes --requirement "$2"
    pip_install "$1" --no-cache-dir --no-index --no-deps "wheels/swarmd-$version-py3-none-any.whl"
  else
    pip_install "$1" --require-hashes --requirement "$2"
    pip_install "$1" --no-deps --no-build-isolation "${@:3}" .
  fi
}
