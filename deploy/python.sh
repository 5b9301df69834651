# shellcheck shell=bash
# Shared functions for the deploy scripts: install packages and create virtual environments.

say() {
  if [ -t 2 ] && [ -z "${NO_COLOR-}" ]; then printf '\033[1m==> %s\033[0m\n' "$*" >&2; else printf '==> %s\n' "$*" >&2; fi
}
die() { printf '%s\n' "$*" >&2; exit 1; }

# need_packages [COMMAND PACKAGE]…: install each PACKAGE whose COMMAND fails. Without root, print the install command.
need_packages() {
  local missing=()
  while [ $# -gt 0 ]; do
    eval "$1" >/dev/null 2>&1 || missing+=("$2")
    shift 2
  done
  [ ${#missing[@]} -gt 0 ] || return 0
  if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    say "installing ${missing[*]}"
    { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}"; } >&2 ||
      die "could not install ${missing[*]}"
  else
    die "${missing[*]} is missing. Run: sudo apt-get install -y ${missing[*]}"
  fi
}

# Prefer the system's Python, because another one may be in a home directory that other users cannot read.
# Debian's build also has optimizations that pyenv omits, and takes about 25% less time.
system_python() {
  if /usr/bin/python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then echo /usr/bin/python3; else echo python3; fi
}

# make_venv DIRECTORY [PYTHON]: create a virtual environment, or recreate one that an OS upgrade has broken.
make_venv() {
  local python=${2-python3}
  need_packages "command -v $python" python3
  "$python" -c 'import sys; sys.exit(sys.version_info < (3, 11))' || die "swarmd needs Python 3.11 or newer"
  need_packages "$python -c 'import ensurepip, venv'" python3-venv
  "$1/bin/python" -m pip --version >/dev/null 2>&1 || "$python" -m venv --clear "$1"
}

# pip_install DIRECTORY ARGUMENT…: run pip install in a virtual environment.
pip_install() { "$1/bin/python" -m pip --disable-pip-version-check install --quiet "${@:2}"; }

# install_locked DIRECTORY FILE [-e]: install this checkout with the dependency versions in a lock file.
install_locked() {
  pip_install "$1" --require-hashes --requirement "$2"
  pip_install "$1" --no-deps --no-build-isolation "${@:3}" .
}
