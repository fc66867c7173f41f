# shellcheck shell=bash
# Functions for the scripts that test and benchmark the Redis listener. Source lib.sh first.

# Repeats a Redis command until it returns OK. $1: port. Then: arguments of redis-cli.
wait_for_ok() {
  local deadline=$((SECONDS + 60)) reply
  until reply=$(redis-cli -p "$@" 2>&1) && [ "$reply" = OK ]; do
    [ "$SECONDS" -lt "$deadline" ] || die "port $1 is not ready: $reply"
    sleep 0.1
  done
}

# Starts three servers, whose Redis database 0 is linearizable and 1 is a cache. Sets REDIS_PORTS, and SERVER_PIDS and
# SERVER_DIR, which are removed at exit. $1: binary. $2: first port. Then: further arguments of the servers.
start_redis_cluster() {
  local port seeds="127.0.0.1:$(($2 + 2)),127.0.0.1:$(($2 + 12)),127.0.0.1:$(($2 + 22))"
  SERVER_DIR=$(mktemp -d) SERVER_PIDS=() REDIS_PORTS=()
  trap 'kill "${SERVER_PIDS[@]}" 2>/dev/null || true; wait; rm -rf "$SERVER_DIR"' EXIT
  for port in "$2" $(($2 + 10)) $(($2 + 20)); do
    "$1" server --data-dir "$SERVER_DIR/$port" --client-listen "127.0.0.1:$port" --admin-listen "127.0.0.1:$((port + 1))" \
      --peer-listen "127.0.0.1:$((port + 2))" --redis-listen "127.0.0.1:$((port + 3))" --set "node.seeds=$seeds" \
      --set node.disk_reserve=64MiB --set node.log.filter=error "${@:3}" >/dev/null &
    SERVER_PIDS+=($!) REDIS_PORTS+=($((port + 3)))
  done
  for port in "${REDIS_PORTS[@]}"; do wait_for_ok "$port" SET ready 1; done
  "$1" bucket set redis1 role=cache ttl=1h --endpoint "http://127.0.0.1:$2" >/dev/null
  for port in "${REDIS_PORTS[@]}"; do wait_for_ok "$port" -n 1 FLUSHDB; done
}

# Starts one redis-server, without persistence unless the options enable it, and adds it to SERVER_PIDS. Its data goes
# in SERVER_DIR. $1: port. Then: options.
start_redis_server() {
  mkdir -p "$SERVER_DIR/$1"
  redis-server --bind 127.0.0.1 --save '' --dir "$SERVER_DIR/$1" --port "$@" >>"$SERVER_DIR/$1.log" &
  SERVER_PIDS+=($!)
  wait_for_ok "$1" SET ready 1
}

# Starts one redis-server in the place of start_redis_cluster's three nodes, and sets the same variables. $1: port.
# Then: options.
start_redis_alone() {
  SERVER_DIR=$(mktemp -d) SERVER_PIDS=() REDIS_PORTS=("$1" "$1" "$1")
  trap 'kill "${SERVER_PIDS[@]}" 2>/dev/null || true; wait; rm -rf "$SERVER_DIR"' EXIT
  start_redis_server "$@"
}

# Copies a directory of tests/redis_clients to where its dependencies are kept, and prints that path. $1: its name.
copy_redis_client() {
  mkdir -p "$TOOLS/redis-clients"
  cp -R "$ROOT/tests/redis_clients/$1" "$TOOLS/redis-clients"
  (cd "$TOOLS/redis-clients/$1" && pwd)
}

# Installs tests/redis_clients/python_libraries in the directory PYTHON_LIBRARIES, with a virtual environment in venv.
need_python_libraries() {
  have python3 || die "the Python libraries need Python 3.11 or later"
  PYTHON_LIBRARIES=$(copy_redis_client python_libraries)
  local requirements=$PYTHON_LIBRARIES/requirements.txt venv=$PYTHON_LIBRARIES/venv
  if cmp -s "$requirements" "$venv/installed.txt"; then return; fi
  python3 -c 'import ensurepip, venv' 2>/dev/null || apt_get install "for the Python libraries" python3-venv
  say "installing the Python libraries"
  python3 -m venv --clear "$venv"
  "$venv/bin/pip" install --quiet --disable-pip-version-check --requirement "$requirements" >&2
  cp "$requirements" "$venv/installed.txt"
}

# Installs tests/redis_clients/node_libraries in the directory NODE_LIBRARIES.
need_node_libraries() {
  have npm || die "the Node.js libraries need Node.js 20 or later and npm"
  NODE_LIBRARIES=$(copy_redis_client node_libraries)
  local lock=$NODE_LIBRARIES/package-lock.json installed=$NODE_LIBRARIES/node_modules/installed-lock.json
  if cmp -s "$lock" "$installed"; then return; fi
  say "installing the Node.js libraries"
  (cd "$NODE_LIBRARIES" && npm ci --silent --ignore-scripts --no-audit --no-fund >&2)
  cp "$lock" "$installed"
}

# Extracts HAProxy from Debian's package, whose installation would start a system service, and installs its libraries.
need_haproxy() (
  if have haproxy; then return; fi
  download=$(mktemp -d)
  trap 'rm -rf "$download"' EXIT
  cd "$download" || exit
  apt_get download "as a load balancer" haproxy
  dpkg-deb --extract ./*.deb files
  if ! files/usr/sbin/haproxy -v >/dev/null 2>&1; then
    mapfile -t libraries < <(dpkg-deb --field ./*.deb Depends | tr , '\n' | awk '$1 ~ /^lib/ { print $1 }')
    apt_get install "for HAProxy" --no-upgrade "${libraries[@]}"
  fi
  cd "$ROOT" && mkdir -p "$TOOLS" && mv "$download/files/usr/sbin/haproxy" "$TOOLS/"
)

# -- Benchmarks of the Redis listener --

# Runs redis-benchmark with 100-byte values and prints its rate. It fails at the first error reply. $1: port.
redis_rate() {
  redis-benchmark -h 127.0.0.1 -d 100 --csv -p "$@" | awk -F '"' 'NR == 2 { print $4; found = 1 } END { exit !found }'
}

# Prints the clock ticks that the processes have used.
cpu_ticks() {
  local pid
  for pid in "$@"; do cat "/proc/$pid/stat"; done | sed 's/.*) //' | awk '{ sum += $12 + $13 } END { print sum }'
}

# Prints the server's CPU microseconds per command. $1: server processes, separated by spaces. $2: port. $3: number of
# commands. Then: arguments of redis-benchmark.
cpu_per_command() {
  local pids before
  read -ra pids <<<"$1"
  before=$(cpu_ticks "${pids[@]}")
  redis_rate "$2" -n "${@:3}" >/dev/null || return
  awk "BEGIN { print ($(cpu_ticks "${pids[@]}") - $before) * 1e6 / $(getconf CLK_TCK) / $3 }"
}

# Prints the head of a table of median_row rows. $1: subject. $2 and $3: the two things compared.
ratio_table() { printf '\n| %s | %s | %s | Ratio | Range |\n|---|---|---|---|---|\n' "$@"; }

# Reads pairs of figures, and prints the one with the median ratio as a table row. $1: name. $2: format of a figure.
median_row() {
  awk '{ print ($2 > 0 ? $1 / $2 : 0), $1, $2 }' | sort -g |
    awk -v name="$1" -v figure="$2" '{ rounds[NR] = $0 } END {
      if (!NR) exit 1
      split(rounds[1], low); split(rounds[int((NR + 1) / 2)], median); split(rounds[NR], high)
      ratio = median[1] < 0.1 ? "%.3f" : "%.2f"
      printf "| %s | " figure " | " figure " | " ratio " | " ratio " to " ratio " |\n",
        name, median[2], median[3], median[1], low[1], high[1]
    }'
}

# Prints SET commands for redis-cli --pipe, with 100-byte values and keys numbered as redis-benchmark numbers them.
# $1: key prefix. $2: number of keys.
set_commands() {
  awk -v prefix="$1" -v keys="$2" 'BEGIN { for (n = 0; n < keys; n++) printf "SET %s:%012d %0100d\r\n", prefix, n, 0 }'
}
