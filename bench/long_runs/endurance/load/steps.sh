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

# The programs that fail on purpose fail the deployment, which stops or pauses the schedules.
start_background() {
  swarmctl stack deploy --detach=false -c /srv/load/background.yml background || true
  swarmd start background || true
  for job in $(swarmctl service ls --quiet --filter mode=replicated-job --filter name=background); do
    swarmctl service update --detach --no-schedule-paused "$job"
  done
}

# Deploy release $3 to stack $1 on port $2. The program's last command is $4, or a web server.
deploy_release() {
  mkdir -p "/srv/$1"
  echo "$3" | tee "/srv/$1/key" >"/srv/$1/version"
  head -c 200000 /dev/urandom >"/srv/$1/code"
  echo "echo $3 >>/run/events/releases; ${4:-exec busybox httpd -f -p \$PORT}" >"/srv/$1/serve"
  STACK=$1 PUBLISHED=$2 swarmd deploy --name "$1" /srv/load/app.yml
}

# Update one of four stacks. Some releases are broken, and some are rolled back.
deploy() {
  local stack=app$(($1 % 4)) port=$((8000 + $1 % 4)) expected=$(($1 - 4))
  case $(($1 % 25)) in
    12) deploy_release "$stack" "$port" "$1"; swarmd rollback "$stack"; echo 1 >>/run/events/rollbacks ;;
    24) deploy_release "$stack" "$port" "$1" 'exit 1' || echo 1 >>/run/events/failed-deployments ;;
    *) deploy_release "$stack" "$port" "$1"; expected=$1 ;;
  esac
  curl -fsS --max-time 20 "127.0.0.1:$port/built" | grep -x "$expected"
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

# Take a program with a new name through its life, and sometimes also a stack.
use_temporary_program() {
  local name=temporary-$1
  swarmd start "$name" --min-uptime 1s -- sh -c 'sh /srv/load/write 5; exec sleep 1d'
  case $(($1 % 6)) in
    0) swarmd restart "$name" ;;
    1) swarmd stop "$name" ;;
    2) swarmd exec "$name" true ;;
    3) swarmd explain "$name" ;;
    4) swarmctl service signal KILL "$name" ;;
    5) deploy_release "stack-$1" 9000 "$name"; swarmd rm "stack-$1" ;;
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
