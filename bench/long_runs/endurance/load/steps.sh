# shellcheck shell=bash
# The steps that run on the server. A repeated step gets its number as $1.

install_swarmd() {
  apt-get update
  apt-get install /srv/dist/swarmd_*.deb
  mkdir /run/events
  mkfifo /run/started
  seq -f %099g 10000 >/srv/megabyte
  swarmd start
  swarmctl cluster update --alert-command 'echo 1 >>/run/events/alerts'
  swarmd start probe --min-uptime 1s -- sh -c 'echo $$ 1<>/run/started; exec sleep infinity'
}

# Deploy a release to one of four stacks. Some releases are broken, and some are rolled back.
deploy() {
  local stack=app$(($1 % 4)) last='exec busybox httpd -f -p $PORT' expected=0 status=0
  local port=$((8000 + $1 % 4)) serving=$1
  if (($1 % 25 == 24)); then last='exit 1' expected=1 serving=$(($1 - 4)); fi
  mkdir -p "/srv/$stack"
  cd "/srv/$stack" || return
  echo "$1" >version
  head -c 200000 /dev/urandom >code
  echo "echo $1 >>/run/events/releases; $last" >serve
  STACK=$stack PUBLISHED=$port swarmd deploy --name "$stack" /srv/load/app.yml || status=$?
  [ "$status" = "$expected" ]
  if (($1 % 25 == 12)); then
    swarmd rollback "$stack"
    echo 1 >>/run/events/rollbacks
    serving=$(($1 - 4))
  fi
  curl -fsS --max-time 20 "127.0.0.1:$port/built" | grep -x "$serving"
}

query() {
  case $(($1 % 20)) in
    0) swarmd logs --tail 20 writer ;;
    5) swarmd logs --since 5s crasher ;;
    10) swarmd logs --tail 5 "app$(($1 / 20 % 4))" ;;
    15) timeout --signal KILL 2 swarmd logs --follow --tail 1 worker || [ $? = 137 ] ;;
    1 | 11) swarmd status probe ;;
    *) swarmd status ;;
  esac >/dev/null
  echo 1 >>/run/events/queries
}

# Take a program with a new name through its life.
use_temporary_program() {
  local name=temporary-$1
  swarmd start "$name" --min-uptime 1s -- sh -c 'sh /srv/load/write 5; exec sleep 1d'
  case $(($1 % 5)) in
    0) swarmd restart "$name" ;;
    1) swarmd stop "$name" ;;
    2) swarmd exec "$name" true ;;
    3) swarmd explain "$name" ;;
    4) swarmctl service signal KILL "$name" ;;
  esac
  swarmd rm "$name"
  echo 1 >>/run/events/temporary-programs
}

# These two print a duration in microseconds.
time_status() {
  local start=${EPOCHREALTIME/./}
  swarmd status >/dev/null
  echo $((${EPOCHREALTIME/./} - start))
}

time_crash_restart() {
  local pid start
  pid=$(pgrep -fx 'sleep infinity')
  exec 3<>/run/started
  start=${EPOCHREALTIME/./}
  kill -KILL "$pid"
  read -r -t 60 -u 3
  echo $((${EPOCHREALTIME/./} - start))
}
