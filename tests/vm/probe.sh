#!/bin/sh
# Print whether each path is readable (r) and writable (w), and the process's privileges.
# Only shell built-ins are used, because starting a program in the guest is slow.
for path; do
  read=- write=-
  if [ -d "$path" ]; then
    [ -r "$path" ] && read=r
    true >"$path/probe.$$" && write=w
  elif [ -e "$path" ]; then
    # systemd hides a file behind an empty one, which root can open.
    if [ -f "$path" ]; then read -r _ <"$path"; else true <"$path"; fi && read=r
    true >>"$path" && write=w
  fi 2>/dev/null
  echo "$path $read$write"
done
while read -r name value; do
  case $name in NoNewPrivs: | CapBnd: | CapEff:) echo "$name $value" ;; esac
done </proc/self/status
echo "directories $RUNTIME_DIRECTORY,$STATE_DIRECTORY,$LOGS_DIRECTORY,$CACHE_DIRECTORY"
