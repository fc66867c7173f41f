# shellcheck shell=bash
# Shared functions, sourced by the other scripts. Each script uses `set -euo pipefail` and prints its header comment for
# --help.
#
# Except for packaging, scripts use the release profile and a target directory outside the checkout, so dependencies are
# built once for every clone and CI. See docs/decisions/0004-one-profile-one-target-directory.md.

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$ROOT" || exit 1

export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-${QUORATE_TARGET_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/quorate/target}}"
# Programs that the scripts fetch or build for their own use.
TOOLS="$CARGO_TARGET_DIR/tools"
export PATH="$PATH:$TOOLS"
# A link to the binary that build_quorate built last, whichever RocksDB it uses.
QUORATE_LINK="$CARGO_TARGET_DIR/bin/quorate"

# Diagnostics go to stderr, leaving stdout for results.
say() { printf '%s\n' "$*" >&2; }
die() { say "error: $*"; exit 1; }
have() { command -v "$1" >/dev/null 2>&1; }

# Prints the running script's header comment.
usage() { awk 'NR > 1 { if (!/^#/) exit; sub(/^# ?/, ""); print }' "$0"; }

# Handles --help before anything is installed or built.
help_wanted() {
  local argument
  for argument in "$@"; do
    case $argument in
      -h | --help) usage; exit 0 ;;
      --) return 0 ;;
    esac
  done
}

as_root() {
  if [ "$(id -u)" -eq 0 ]; then "$@"
  elif have sudo; then sudo "$@"
  else die "this needs root, and there is no sudo. As root, run: $*"
  fi
}

# Runs apt-get on fresh package lists. $1: install, or download to the current directory. $2: purpose. Then: packages.
apt_get() {
  local action=$1 purpose=$2
  shift 2
  have apt-get || die "missing $* ($purpose). Install with your package manager, then run this again."
  say "${action}ing $* ($purpose)"
  as_root apt-get update -qq >&2 || say "apt-get update failed; trying with the lists that are here"
  case $action in
    install) as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" ;;
    download) apt-get download -qq "$@" ;;
  esac >&2
}

# Extracts a missing program from a Debian package whose installation would start a system service.
# $1: program. $2: package. $3: purpose.
need_unpacked() (
  if have "$1"; then return; fi
  download=$(mktemp -d) || return
  trap 'rm -rf "$download"' EXIT
  (cd "$download" && apt_get download "$3" "$2" && dpkg-deb --extract ./*.deb files) &&
    mkdir -p "$TOOLS" && mv "$download/files/usr/bin/$1" "$TOOLS/"
)

need_rust() {
  if ! have cargo && [ -r "$HOME/.cargo/env" ]; then
    # shellcheck source=/dev/null
    . "$HOME/.cargo/env"
  fi
  have cargo || die "no cargo found. Install a Rust toolchain (rustup.rs, stable), then run this again."
  local wanted found
  wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
  found=$(cargo --version | awk '{print $2}')
  if [ "$(printf '%s\n%s\n' "$wanted" "${found%%-*}" | sort -V | head -n 1)" != "$wanted" ]; then
    die "Rust $wanted or newer is needed, this is $found. Run: rustup update stable"
  fi
}

# Installs a missing toolchain component. $1: cargo subcommand (fmt, clippy). $2: rustup component.
need_component() {
  cargo "$1" --version >/dev/null 2>&1 && return
  have rustup || die "cargo $1 is missing. Install your distribution's package for $2."
  say "installing the Rust component $2"
  rustup component add "$2" >&2
}

# Looks for libclang, which generates RocksDB's bindings, in the same places as clang-sys.
libclang_here() {
  local where
  if [ -n "${LIBCLANG_PATH:-}" ]; then return 0; fi
  if { ldconfig -p || /sbin/ldconfig -p; } 2>/dev/null | grep -q 'libclang[-.0-9]*\.so'; then return 0; fi
  for where in /usr/lib/llvm-*/lib /usr/lib64 /usr/lib64/llvm*/lib /usr/local/lib \
    /Library/Developer/CommandLineTools/usr/lib /opt/homebrew/opt/llvm/lib /usr/local/opt/llvm/lib; do
    compgen -G "$where/libclang*.so*" >/dev/null && return 0
    compgen -G "$where/libclang.dylib" >/dev/null && return 0
  done
  return 1
}

# Binding generation also needs clang's own headers, such as stddef.h.
clang_headers_here() {
  [ "$(uname -s)" != Linux ] || [ -n "${LIBCLANG_PATH:-}" ] || have clang ||
    compgen -G "/usr/lib*/clang/*/include/stddef.h" >/dev/null ||
    compgen -G "/usr/lib*/llvm*/lib*/clang/*/include/stddef.h" >/dev/null
}

cxx_here() { [ -n "${CXX:-}" ] || have c++ || have g++ || have clang++; }

# Installs RocksDB's build requirements: a C and C++ compiler and libclang. It needs neither cmake nor make.
need_native() {
  local packages=()
  cxx_here && { have cc || have gcc || have clang || [ -n "${CC:-}" ]; } || packages+=(g++)
  libclang_here && clang_headers_here || packages+=(libclang-dev)
  if [ ${#packages[@]} -eq 0 ]; then return; fi
  if have apt-get; then
    # libclang-dev depends on clang's headers.
    apt_get install "to build RocksDB" "${packages[@]}"
  elif have dnf; then
    die "RocksDB needs a C++ compiler and libclang to build. Run: sudo dnf install gcc-c++ clang-devel"
  elif have pacman; then
    die "RocksDB needs a C++ compiler and libclang to build. Run: sudo pacman -S gcc clang"
  elif have brew; then
    die "RocksDB needs a C++ compiler and libclang to build. Run: xcode-select --install && brew install llvm"
  else
    die "RocksDB needs a C++ compiler and libclang to build; install both, then run this again."
  fi
}

# Installs curl (README examples), strace (fsync ordering test) and tmux (`quorate top` test).
need_test_tools() {
  local packages=() tool
  for tool in curl strace tmux; do have "$tool" || packages+=("$tool"); done
  if [ ${#packages[@]} -eq 0 ]; then return; fi
  apt_get install "for the tests" "${packages[@]}"
}

# Debian's redis-server is a link to redis-check-rdb. Installing that package would also start a system service.
need_redis() {
  if have redis-server && have redis-cli; then return; fi
  have redis-check-rdb || apt_get install "for redis-cli and redis-server" redis-tools
  mkdir -p "$TOOLS"
  ln -sf "$(command -v redis-check-rdb)" "$TOOLS/redis-server"
}

# Fetches Cassandra into the directory CASSANDRA_JARS, and builds the load generator that can reach it.
need_cassandra() {
  local tool
  for tool in java mvn go; do
    have "$tool" || die "the comparison with Cassandra needs $tool. Install it, or choose other systems with --system."
  done
  java -version 2>&1 | grep 'version "17[."]' >/dev/null || die "Cassandra 5 needs JDK 17 as the first java on PATH"
  mkdir -p "$TOOLS"
  local tools
  tools=$(cd "$TOOLS" && pwd)
  export CASSANDRA_JARS="$tools/cassandra"
  if ! cmp -s benches/cassandra/pom.xml "$CASSANDRA_JARS.pom"; then
    say "fetching Cassandra with Maven"
    rm -rf "$CASSANDRA_JARS" "$CASSANDRA_JARS.pom"
    mvn --quiet --batch-mode --file benches/cassandra/pom.xml dependency:copy-dependencies -DincludeScope=runtime \
      "-DoutputDirectory=$CASSANDRA_JARS" >&2
    cp benches/cassandra/pom.xml "$CASSANDRA_JARS.pom"
  fi
  go build -C benches/ycsb -o "$tools/quorate-ycsb"
}

need_promtool() {
  have apt-get || return 0
  need_unpacked promtool prometheus "19 MB, to test the alert rules" ||
    say "note: could not fetch promtool; the alert rule tests will be skipped"
}

# Chromium is a large download, so only CI and full runs install it.
need_chromium() {
  if have chromium || ! have apt-get || [ -z "${CI:-}${QUORATE_FULL:-}" ]; then return; fi
  apt_get install "for the browser tests" chromium || say "note: could not install Chromium; the browser tests will be skipped"
}

# RUSTFLAGS silently replaces the flags in .cargo/config.toml, and the simulator needs tokio_unstable.
keep_rustflags() {
  local unit=$'\x1f'
  if [ -n "${CARGO_ENCODED_RUSTFLAGS:-}" ]; then
    case $CARGO_ENCODED_RUSTFLAGS in
      *tokio_unstable*) ;;
      *) export CARGO_ENCODED_RUSTFLAGS="$CARGO_ENCODED_RUSTFLAGS$unit--cfg${unit}tokio_unstable"
        say "note: added --cfg tokio_unstable to CARGO_ENCODED_RUSTFLAGS, which replaces .cargo/config.toml" ;;
    esac
  elif [ -n "${RUSTFLAGS:-}" ]; then
    case $RUSTFLAGS in
      *tokio_unstable*) ;;
      *) export RUSTFLAGS="$RUSTFLAGS --cfg tokio_unstable"
        say "note: added --cfg tokio_unstable to your RUSTFLAGS, which replace .cargo/config.toml" ;;
    esac
  fi
}

# Prints the RocksDB version that librocksdb-sys bundles, such as 11.8.1.
rocksdb_version() { sed -n '/^name = "librocksdb-sys"/{n;s/.*+\(.*\)"/\1/p;}' Cargo.lock; }

# Checks that a program links against the RocksDB in directory $1 and starts.
rocksdb_links() (
  scratch=$(mktemp -d) || return
  trap 'rm -rf "$scratch"' EXIT
  echo 'unsafe extern "C" { safe fn rocksdb_options_create() -> *mut u8; }
    fn main() { assert!(!rocksdb_options_create().is_null()); }' >"$scratch/check.rs"
  rustc --edition 2024 "$scratch/check.rs" -o "$scratch/check" -L "native=$1" -l dylib=rocksdb -C "link-arg=-Wl,-rpath,$1" &&
    "$scratch/check"
)

# Installs conda-forge's RocksDB $1 in the directory $2, unless it is there already.
install_rocksdb() {
  local conda
  if compgen -G "$2/lib/librocksdb*$1*" >/dev/null; then return; fi
  for conda in micromamba mamba conda; do
    have "$conda" || continue
    say "installing RocksDB $1 from conda-forge with $conda"
    "$conda" create --yes --quiet --prefix "$2" --override-channels --channel conda-forge "rocksdb==$1" >&2 && return
    say "note: $conda could not install RocksDB $1"
  done
  return 1
}

# Links conda-forge's RocksDB, or fails if it is unavailable or does not work. That build gets its own target directory,
# because a change of ROCKSDB_LIB_DIR would make cargo discard a compiled RocksDB.
use_prebuilt_rocksdb() {
  if [ -n "${ROCKSDB_LIB_DIR:-}" ]; then return; fi
  local version prefix
  version=$(rocksdb_version)
  mkdir -p "$TOOLS"
  # The executables record this path, so it must be absolute.
  prefix="$(cd "$TOOLS" && pwd)/rocksdb-$version"
  install_rocksdb "$version" "$prefix" || return
  if ! rocksdb_links "$prefix/lib" >"$prefix/link-check.log" 2>&1; then
    say "note: conda-forge's RocksDB does not link or run here; see $prefix/link-check.log"
    return 1
  fi
  say "using conda-forge's RocksDB $version (QUORATE_ROCKSDB=bundled compiles it instead)"
  export ROCKSDB_LIB_DIR="$prefix/lib" CARGO_TARGET_DIR="$CARGO_TARGET_DIR/prebuilt"
}

# Follows QUORATE_ROCKSDB. If it is unset, prefers the prebuilt library and falls back to the bundled sources.
choose_rocksdb() {
  case ${QUORATE_ROCKSDB:-} in
    bundled) unset ROCKSDB_LIB_DIR ;;
    prebuilt) use_prebuilt_rocksdb || die "QUORATE_ROCKSDB=prebuilt needs a working RocksDB from micromamba, mamba or conda" ;;
    "") use_prebuilt_rocksdb || true ;;
    *) die "QUORATE_ROCKSDB must be bundled, prebuilt or unset, not $QUORATE_ROCKSDB" ;;
  esac
}

# Warns about the long first build. $1: profile (default: release).
# shellcheck disable=SC2120
announce_build() {
  if [ -n "${ROCKSDB_LIB_DIR:-}" ]; then return; fi
  if ! compgen -G "$CARGO_TARGET_DIR/${1:-release}/build/librocksdb-sys-*/out/librocksdb.a" >/dev/null; then
    say "the first build compiles RocksDB, which takes about half an hour on two cores; later runs reuse"
    say "  $CARGO_TARGET_DIR   (QUORATE_TARGET_DIR chooses another place)"
    if [ -z "${QUORATE_ROCKSDB:-}" ] && ! have micromamba && ! have mamba && ! have conda; then
      say "with micromamba, mamba or conda installed, this script downloads RocksDB instead"
    fi
  fi
}

# Cargo detects changes by modification time, so it could mistake another checkout's build for this one's. Cleans this
# package when the checkout changes, and keeps RocksDB and the other dependencies.
take_over_target() {
  local owner="$CARGO_TARGET_DIR/checkout" profile
  if [ "$(cat "$owner" 2>/dev/null || true)" = "$ROOT" ]; then return; fi
  for profile in release dist; do
    [ -d "$CARGO_TARGET_DIR/$profile" ] || continue
    cargo clean --profile "$profile" --package quorate >&2 || say "note: could not remove another checkout's build output"
  done
  mkdir -p "$CARGO_TARGET_DIR"
  printf '%s\n' "$ROOT" >"$owner"
}

# Sets up the toolchain and target directory. Call it before compiling.
prepare() {
  need_rust
  keep_rustflags
  # The four codegen units of Cargo.toml would leave the other cores idle.
  if [ "$(getconf _NPROCESSORS_ONLN)" -gt 4 ]; then export CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16; fi
  need_native
  mkdir -p "$CARGO_TARGET_DIR" || die "cannot write to $CARGO_TARGET_DIR; set QUORATE_TARGET_DIR to a place that can be written"
  choose_rocksdb
  take_over_target
}

# Keeps the compiler's state for the next edit. That slows a first build, and CI has no next one.
use_incremental_build() { if [ -z "${CI:-}" ]; then export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-1}; fi; }

# Compiles this package with little optimisation, unless the run is a full one. Dependencies are shared with the other
# scripts, but the binary goes to its own directory, so that it does not replace the optimised one.
use_test_build() {
  if [ "${QUORATE_FULL:-}" = 1 ]; then return; fi
  use_incremental_build
  export RUSTC_WORKSPACE_WRAPPER="$ROOT/scripts/rustc-for-tests"
  export CARGO_BUILD_BUILD_DIR="${CARGO_BUILD_BUILD_DIR:-$CARGO_TARGET_DIR}"
  export CARGO_TARGET_DIR="$CARGO_TARGET_DIR/quick"
  # Unoptimised async tests have large stack frames.
  export RUST_MIN_STACK=$((32 << 20))
}

# CI must not change Cargo.lock; local builds may.
locked() { if [ -n "${CI:-}" ]; then printf '%s\n' --locked; fi; }

# Builds the binary with the same dependency features as the tests, so that they share one build. Adding an example
# makes cargo enable the features of the dev-dependencies.
build_quorate() {
  # shellcheck disable=SC2046
  cargo build --release $(locked) --bin quorate --example placement >&2
  mkdir -p "$(dirname "$QUORATE_LINK")"
  ln -sf "$(cd "$CARGO_TARGET_DIR" && pwd)/release/quorate" "$QUORATE_LINK"
}

# shellcheck disable=SC2034
RELEASES='0.1.0 0.2.0 0.3.0 0.4.0 0.5.0'

# Prints the commit of the release $1, or fails if there is no such release.
commit_of() {
  case $1 in
    0.1.0) echo 250eb93 ;;
    0.2.0) echo 185a2da ;;
    0.3.0) echo b9de4c8 ;;
    0.4.0) echo 4f9c1fb2 ;;
    0.5.0) echo d105d50b ;;
    *) return 1 ;;
  esac
}

# Builds a release once, as quorate-VERSION in the directory QUORATE_RELEASES. Needs `prepare` and the git history.
# $1: version.
need_released_binary() {
  export QUORATE_RELEASES="$CARGO_TARGET_DIR/releases"
  if [ -x "$QUORATE_RELEASES/quorate-$1" ]; then return; fi
  say "building release $1 (commit $(commit_of "$1"))"
  (
    sources=$(mktemp -d)
    trap 'rm -rf "$sources"' EXIT
    git archive "$(commit_of "$1")" | tar -x -C "$sources"
    # The early releases have no build script to record the path of a prebuilt RocksDB.
    cp build.rs "$sources"
    cd "$sources" || exit
    # Sharing the target directory reuses unchanged dependencies.
    ROOT=$sources take_over_target
    # Benchmarks compare a release with this checkout, so it gets the same number of codegen units.
    export CARGO_PROFILE_RELEASE_CODEGEN_UNITS=${CARGO_PROFILE_RELEASE_CODEGEN_UNITS:-4}
    cargo build --release --locked --bin quorate --example placement >&2
  )
  mkdir -p "$QUORATE_RELEASES"
  cp "$CARGO_TARGET_DIR/release/quorate" "$QUORATE_RELEASES/quorate-$1"
  take_over_target
}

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

# Installs conda-forge's Apache Kvrocks, unless there is a kvrocks on PATH. Fails if it is unavailable.
need_kvrocks() {
  local conda prefix=$TOOLS/kvrocks-2.14.0
  PATH=$PATH:$prefix/bin
  if have kvrocks; then return; fi
  for conda in micromamba mamba conda; do
    have "$conda" || continue
    say "installing Apache Kvrocks from conda-forge with $conda"
    "$conda" create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge kvrocks==2.14.0 >&2 && return
  done
  return 1
}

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

# -- Read-only checks shared by scripts/test and scripts/check --

check_scripts() {
  local file
  for file in .ci/run scripts/*; do bash -n "$file"; done
  if have shellcheck; then
    shellcheck --external-sources .ci/run scripts/*
  else
    say "shellcheck is not installed: only the syntax was checked"
  fi
}

check_format() {
  need_component fmt rustfmt
  cargo fmt --check
}

check_lints() {
  need_component clippy clippy
  # shellcheck disable=SC2046
  cargo clippy --release $(locked) --features unstable --all-targets -- -D warnings
  # Also lint the pure-Rust, in-memory build.
  # shellcheck disable=SC2046
  cargo clippy --release $(locked) --no-default-features --all-targets -- -D warnings
}

check_docs() {
  # shellcheck disable=SC2046
  RUSTDOCFLAGS="-D warnings" cargo doc --release $(locked) --no-deps
}
