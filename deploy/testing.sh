# shellcheck shell=bash
# python.sh for the test scripts. They start their own servers, so a package must not add a service to the host.
. deploy/python.sh

# install_packages PACKAGE…: list the packages, ask on a terminal, and install them with their services off.
install_packages() (
  say "the tests need these Debian packages, and their dependencies:"
  echo "$*" | fold --spaces --width=76 | sed 's/^/    /' >&2
  if [ -t 0 ]; then
    read -rp "Install them, without starting or enabling their services? [y/N] " answer || true
    [[ ${answer,,} =~ ^y(es)?$ ]] || die "nothing was installed: answer y, or install the packages yourself"
  fi
  # systemctl then changes only files, so apt starts no service and restarts none.
  export SYSTEMD_OFFLINE=1 NEEDRESTART_SUSPEND=1
  before=$(present_packages)
  trap 'disable_services $(comm -13 <(echo "$before") <(present_packages))' EXIT
  apt_install --no-remove "$@"
)

present_packages() {
  dpkg-query --show --showformat '${db:Status-Status} ${binary:Package}\n' |
    sed -E '/^(not-installed|config-files) /d; s/.* //' | sort
}

# disable_services PACKAGE…: keep the packages' units and init scripts from starting at boot.
disable_services() {
  local path
  [ $# != 0 ] || return 0
  for path in $(dpkg-query --listfiles "$@" | grep -E '^(/etc/init\.d|(/usr)?/lib/systemd/system)/[^/]+$'); do
    case $path in
    /etc/*) /usr/sbin/update-rc.d "${path##*/}" disable >/dev/null 2>&1 || true ;; # It may have no links.
    *) find /etc/systemd/system -lname "*${path#/usr}" -delete ;; # `systemctl disable` may be missing.
    esac
  done
}
