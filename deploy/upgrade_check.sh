# shellcheck shell=bash disable=SC2154 # the caller sets $opt, $version, $oldest_live and $oldest_plugin
# Refuse an upgrade that the running processes do not support. deploy/build also copies this file into the package's
# preinst, which runs before any other file is unpacked.

is_older() { [ "$1" != "$2" ] && printf '%s\n' "$1" "$2" | sort -CV; }

# version_at PATH: print the version of the release that contains a path, if any. 0.1.0 had no release directories.
version_at() {
  local name=${1#"$opt"/releases/}
  name=${name%%/*}
  if [[ $1 == "$opt"/bin/* && -e $opt/pyvenv.cfg || $name == first ]]; then
    echo 0.1.0
  elif [[ $1 == "$opt"/releases/* && -d $opt/releases/$name ]]; then
    echo "${name%%-*}"
  fi
}

# version_of LINK: print the version of the current or previous release.
version_of() { version_at "$opt/$(readlink "$opt/$1" || echo bin)/"; }

# oldest_process PATTERN: print the version and PID of the oldest release's process whose command line matches.
oldest_process() {
  local file found arguments
  for file in /proc/[0-9]*/cmdline; do
    { mapfile -d '' arguments <"$file"; } 2>/dev/null || continue
    [[ ${arguments[0]-} == "$opt"/* && "${arguments[*]} " =~ $1 ]] || continue
    found=$(version_at "${arguments[0]}")
    [ -z "$found" ] || echo "$found ${file//[^0-9]/}"
  done | sort -V | sed -n 1p
}

check_upgrade() {
  local node node_pid plugin plugin_pid problem other_fix=
  node=$(oldest_process '[ /]swarmd run ')
  plugin=$(oldest_process '(/bin/|supervisor\.)supervisord ')
  node_pid=${node#* } plugin_pid=${plugin#* }
  node=${node% *} plugin=${plugin% *}
  # The programs of a stopped node keep running under its supervisord.
  [ -n "$node" ] || [ -z "$plugin" ] || node=$(version_of current)
  if [ -n "$node" ] && is_older "$node" "$oldest_live"; then
    problem="swarmd $node or its programs are running (pid ${node_pid:-$plugin_pid}),"
    problem+=" and a live upgrade needs $oldest_live or later"
    is_older "${plugin:-$node}" "$oldest_plugin" ||
      other_fix=$'\n'"To keep the programs running, first install $oldest_live and run \`swarmd restart\`."
  elif [ -n "$plugin" ] && is_older "$plugin" "$oldest_plugin"; then
    problem="supervisord (pid $plugin_pid) still runs the plugin of swarmd $plugin, and must restart,"
    problem+=" because $oldest_plugin or later is needed"
  else
    return 0
  fi
  cat >&2 <<END
cannot install swarmd $version: $problem; nothing was changed
Run \`swarmd stop --tasks\`, which stops all programs. If you run supervisord yourself, stop it too.
Then repeat the installation, and run \`swarmd start\`.$other_fix
END
  return 1
}
