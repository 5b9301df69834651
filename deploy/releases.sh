# shellcheck shell=bash
# Manage the releases in /opt/swarmd and the configuration in /etc/swarmd, for deploy/install and the Debian package.
# Each release has its own directory, because a running node imports modules and starts processes from it.
umask 022 # readable by all users and writable only by root, regardless of the caller's umask
. deploy/python.sh
. deploy/upgrade_check.sh

: "${root?must be set to a staging directory, or be empty}"
opt=$root/opt/swarmd
etc=$root/etc/swarmd
needrestart=$root/etc/needrestart/conf.d/swarmd.conf
released=/opt/swarmd/bin/swarmd
commands=(swarmd swarmctl supervisord supervisorctl)

systemd_runs() { [ -z "$root" ] && [ -d /run/systemd/system ]; }
node_runs() { [ -z "$root" ] && [ -x "$released" ] && { "$released" status >/dev/null 2>&1 || [ $? != 3 ]; }; }
link() { ln -sfn "$1" "$2.new" && mv -fT "$2.new" "$2"; } # replace a symlink atomically
runs_from() { grep -qsF -- "$1" /proc/[0-9]*/cmdline; } # succeed if any process's command line contains this path
release() { basename "$(readlink "$opt/$1" 2>/dev/null)" 2>/dev/null || true; }

# write_file PATH: replace a file with standard input, atomically and durably.
write_file() { cat >"$1.tmp" && sync "$1.tmp" && mv -fT "$1.tmp" "$1" && sync "${1%/*}"; }

# flush: sync each file system that an installation changes.
flush() {
  local path paths=()
  for path in "$opt" "$etc" "$root"/{opt,etc,etc/systemd/system,usr/local/bin,usr/local/share,var/lib/swarmd}; do
    [ ! -e "$path" ] || paths+=("$path")
  done
  sync -f "${paths[@]}"
}

# Succeed if the Debian package made this installation or has taken it over.
is_packaged() { [ -e "$opt/packaged" ]; }

# load_unit: exempt the unit from needrestart, and have systemd read it.
load_unit() {
  mkdir -p "${needrestart%/*}"
  [ -e "$needrestart" ] || write_file "$needrestart" <<'END'
# Restarting swarmd.service restarts every task. `swarmd restart` restarts only the node.
$nrconf{override_rc}{qr(^swarmd\.service$)} = 0;
1;
END
  systemd_runs || return 0
  systemctl daemon-reload
  [[ $(systemctl show --property=ExecStart swarmd.service) == *"swarmd unit start"* ]] ||
    say "Warning: a drop-in overrides ExecStart. Update it to match the one in \`systemctl cat swarmd\`, or the next start will time out"
}

# settings_of RELEASE: print the supervisord.conf that a release ships.
settings_of() {
  sed 's|^command=swarmd run|command=/opt/swarmd/bin/swarmd run|' "$1"/lib/python*/site-packages/swarmd/supervisord.conf 2>/dev/null
}

# has_settings_of LINK: succeed if this host's supervisord.conf is the one that a release ships.
has_settings_of() { [ "$(cat "$etc/supervisord.conf")" = "$(settings_of "$opt/$1")" ]; }

# Stored data: convert an installation of 0.1.0, which has no release directories, into the release "first".
keep_first_release() {
  [ -e "$opt/pyvenv.cfg" ] && [ ! -e "$opt/releases/first" ] || return 0
  mkdir -p "$opt/releases/first/bin"
  mv "${commands[@]/#/$opt/bin/}" "$opt/releases/first/bin/"
  ln -s ../../lib "$opt/releases/first/lib"
  link releases/first "$opt/current"
  link_commands
}

# differs PACKAGE: succeed if there is a current release and its copy of the package differs from the new one.
differs() {
  [ -e "$opt/current" ] &&
    ! diff -rqx __pycache__ "$opt"/current/lib/python*/site-packages/"$1" "$new"/lib/python*/site-packages/"$1" >/dev/null 2>&1
}

link_commands() {
  local name
  mkdir -p "$opt/bin"
  for name in "${commands[@]}"; do link "../current/bin/$name" "$opt/bin/$name"; done
}

# Delete all releases except the current, previous and latest ones, and those that a running process uses.
drop_old_releases() {
  local dir
  for dir in "$opt"/releases/*; do
    case ${dir##*/} in "$(release current)" | "$(release previous)" | "$(release latest)") continue ;; esac
    if runs_from "$dir/"; then continue; fi
    if [ "${dir##*/}" = first ]; then
      if runs_from /opt/swarmd/bin/python; then continue; fi
      rm -rf -- "${opt:?}"/{lib,lib64,include,share,pyvenv.cfg,bin}
      link_commands
    fi
    rm -rf -- "$dir"
  done
}

# try_release DIRECTORY: check that the release's programs can be imported. A failed store check is only a warning,
# because a locked manager's store cannot be read without its key.
try_release() {
  "$1/bin/python" -I -c 'import swarmd.cli.main, swarmd.cli.unit, swarmd.ctl.main, workers.agent.__main__, workers.etcd.__main__, workers.manager.__main__' ||
    die "this release does not work on this host, see above; nothing was changed"
  [ -e /var/lib/swarmd/store/swarm.db ] && [ -z "$root" ] || return 0
  "$1/bin/swarmd" store check </dev/null >"$1/store-check" 2>&1 || say "Warning: store check: $(tail -n 1 "$1/store-check")"
}

# place_settings: install supervisord.conf. If it was modified locally, keep it and write supervisord.conf.new.
place_settings() {
  local conf=$etc/supervisord.conf
  # Stored data: going back to 0.1.0 or 0.2.0 put this prefix before the node's command.
  local prefix='^command=/opt/swarmd/latest/bin/swarmd unit exec '
  if grep -qs "$prefix" "$conf"; then sed -i --follow-symlinks "s|$prefix|command=|" "$conf"; fi
  settings_of "$opt/current" >"$conf.new"
  if [ -e "$conf" ] && ! has_settings_of current && ! has_settings_of previous; then
    say "$conf was changed on this host and is kept; the new version is in $conf.new"
  else
    sync "$conf.new"
    mv -f "$conf.new" "$conf"
  fi
}

# prepare_release: install a new release and set $new to its directory. The host does not use it yet.
prepare_release() {
  local python
  [ "$machine" = "$(uname -m)" ] || die "this bundle is for $machine, but this host is $(uname -m)"
  python=$(find_python) || exit
  new=$opt/releases/$version-$(date +%Y%m%d.%H%M%S)
  say "installing ${new##*/} into $opt with $python"
  mkdir -p "$opt/releases" "$root/etc"
  mkdir "$new"
  trap 'rm -rf -- "$new"; rmdir "$opt/releases" "$opt" 2>/dev/null || true' EXIT
  make_venv "$new" "$python"
  install_locked "$new" deploy/locked.txt
  mkdir -p "$new/share/doc"
  cp -R README.md CHANGELOG.md SECURITY.md docs deploy/prometheus-alerts.yml "$new/share/doc/"
  [ ! -d share ] || cp -R share "$new/"
  [ -z "$root" ] || grep -rlIZF -- "$root/opt/" "$new/bin" "$new/pyvenv.cfg" | xargs -0 sed -i "s|$root/opt/|/opt/|g"
  try_release "$new"
  flush # the release must be on disk before any link points to it
  trap - EXIT
  link "releases/${new##*/}" "$opt/latest"
  sync "$opt"
}

# activate_release: make $new the current release. A running node keeps its release until `swarmd restart`.
activate_release() {
  keep_first_release
  # Reinstalling the same code must not replace the previous release.
  if differs swarmd || differs workers; then link "releases/$(release current)" "$opt/previous"; fi
  link "releases/${new##*/}" "$opt/current"
  link_commands
  [ -d "$etc" ] || install -d -m 755 "$etc"
  install -d -m 700 "$root/var/lib/swarmd" "$root/var/lib/swarmd/log"
  # The file is private because it may later contain a join token or an unlock key.
  [ -e "$etc/swarmd.toml" ] || (umask 077 && write_file "$etc/swarmd.toml") <<'EOF'
# Keys are the flags of `swarmd run` without the leading dashes. For example:
# listen-remote-api = "0.0.0.0:4242"
# log-level = "info"
EOF
  place_settings
  drop_old_releases
  flush
}

next_step() {
  if [ -n "$root" ]; then
    say "installed into $root: move its content to /"
  elif node_runs; then
    say "$(release current) is installed. To switch to it without stopping your programs:   swarmd restart"
  elif systemd_runs && [ ! -e /var/lib/swarmd/certificates/swarm-node.crt ]; then
    say "installed. To start it now and at boot:   systemctl enable --now swarmd"
    say "To join other servers instead:   systemctl enable swarmd && swarmd start --join-addr HOST:4242 --join-token TOKEN"
  else
    say "installed. Start it:   swarmd start"
  fi
}

# unlink_from DIRECTORY: delete the links into /opt/swarmd below a directory.
unlink_from() { [ ! -d "$1" ] || find "$1/" -maxdepth 3 -type l -lname '/opt/swarmd/*' -delete; }

# unblock_supervisord: delete the drop-ins that remain in units of supervisord, as for a stack that no longer exists.
unblock_supervisord() {
  local file unit
  for file in "$root"/{etc,run}/systemd/system/*.service.d/swarmd.conf; do
    grep -qs 'swarmd rollback --to supervisord' "$file" || continue
    unit=$(basename "${file%.d/*}")
    if systemd_runs; then systemctl stop "$unit" || true; fi
    rm -f -- "$file" "${needrestart%.conf}-$unit.conf"
    rmdir -- "${file%/*}" 2>/dev/null || true
    if systemd_runs; then systemctl daemon-reload; fi
    say "$unit is no longer blocked. To run its programs:   systemctl enable --now $unit"
  done
}

# remove_releases: stop the node and its tasks, and delete everything except the state and modified configuration.
remove_releases() {
  if [ -z "$root" ] && [ -e "$opt/latest" ]; then "$opt/latest/bin/swarmd" unit leave || true; fi
  if systemd_runs; then systemctl stop swarmd.service || true; fi
  if [ -z "$root" ] && [ -d "$opt" ]; then
    say "stopping swarmd and its programs" # a stopped node may still have running tasks
    "$released" stop --tasks || ! runs_from "$opt/" || die "failed to stop swarmd: nothing was removed"
  fi
  unblock_supervisord
  if [ -e "$etc/supervisord.conf" ] && has_settings_of current; then
    rm -f -- "$etc/supervisord.conf" "$etc/supervisord.conf.new"
  fi
  if [ -e "$etc/swarmd.toml" ] && ! grep -qv '^ *\(#\|$\)' "$etc/swarmd.toml"; then rm -f -- "$etc/swarmd.toml"; fi
  rmdir -- "$etc" 2>/dev/null || [ ! -e "$etc" ] || say "kept the modified configuration in $etc"
  unlink_from "$root/usr/local/bin"
  unlink_from "$root/usr/local/share"
  rm -rf -- "$opt" "$needrestart"
  rmdir -- "${needrestart%/*}" "$root/etc/needrestart" 2>/dev/null || true
  flush || true # a failing disk must not prevent the removal
  say "removed; the state is still in $root/var/lib/swarmd"
}
