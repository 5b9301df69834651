# shellcheck shell=bash
# python.sh for the test scripts, which must leave no service on the host and no file of root in a user's checkout.
. deploy/python.sh

is_sudo_in_users_checkout() { [ "$(id -u)" = 0 ] && [ -n "${SUDO_UID-}" ] && [ ! -O . ]; }

# return_files_at_exit: give .venv and the caches back to the checkout's owner, whose next run must change them.
return_files_at_exit() {
  if is_sudo_in_users_checkout; then trap 'find . -xdev -user 0 -exec chown -h --reference="$PWD" {} +' EXIT; fi
}

# finish_with COMMAND…: run a script's last command, which receives its signals.
finish_with() {
  is_sudo_in_users_checkout || exec "$@"
  setpriv --pdeathsig TERM "$@"
  exit
}

# install_packages PACKAGE…: list the packages, ask on a terminal, and install them with their services off.
install_packages() {
  local answer
  say "the tests need these Debian packages, and their dependencies:"
  echo "$*" | fold --spaces --width=76 | sed 's/^/    /' >&2
  if [ -t 0 ]; then
    read -rp "Install them, without starting or enabling their services? [y/N] " answer || echo >&2
    [[ ${answer,,} =~ ^y(es)?$ ]] || die "nothing was installed: answer y, or install the packages yourself"
  fi
  (
    before=$(present_packages)
    trap 'disable_services $(comm -13 <(echo "$before") <(present_packages))' EXIT
    # systemctl then changes only files, so apt starts no service and restarts none.
    SYSTEMD_OFFLINE=1 NEEDRESTART_SUSPEND=1 apt_install --no-remove "$@"
  )
}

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
