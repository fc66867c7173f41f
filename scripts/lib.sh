# shellcheck shell=bash
# Shared functions, sourced by the other scripts. Each script uses `set -euo pipefail` and prints its header comment for
# --help.
#
# Scripts use a target directory outside the checkout, so dependencies are built once for every clone and CI. See
# docs/decisions/0004-build-profiles.md.

# The running script, by a path that stays valid in another directory.
case $0 in /*) SCRIPT=$0 ;; *) SCRIPT=$PWD/$0 ;; esac
ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$ROOT" || exit 1

export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-${QUORATE_TARGET_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/quorate/target}}"
# Programs that the scripts fetch or build for their own use.
TOOLS="$CARGO_TARGET_DIR/tools"
export PATH="$PATH:$TOOLS"
# The link to the binary of scripts/demo or scripts/build. It has the same path for every choice of RocksDB.
BINARY_LINK="$CARGO_TARGET_DIR/bin/quorate"
# The Cargo features that the selected build adds to the default ones.
BUILD_FEATURES=''
# The Cargo profile that `prepare` has selected.
PROFILE=release

# Diagnostics go to stderr, leaving stdout for results.
say() { printf '%s\n' "$*" >&2; }
die() { say "error: $*"; exit 1; }
have() { command -v "$1" >/dev/null 2>&1; }

# Prints the running script's header comment.
usage() { awk 'NR > 1 { if (!/^#/) exit; sub(/^# ?/, ""); print }' "$SCRIPT"; }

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

# Reports the elapsed time every minute, until stop_progress or the end of the script. The arguments are a command that
# prints the current activity.
start_progress() {
  (
    started=$SECONDS minutes=0
    while sleep 1 && kill -0 $$ 2>/dev/null; do
      [ $(((SECONDS - started) / 60)) -gt "$minutes" ] || continue
      minutes=$(((SECONDS - started) / 60))
      # Erase cargo's progress bar.
      if [ -t 2 ]; then printf '\r\033[K' >&2; fi
      say "[$minutes min] $("$@")"
    done
  ) >/dev/null &
  PROGRESS_PID=$!
}

stop_progress() { { kill "$PROGRESS_PID" && wait "$PROGRESS_PID"; } 2>/dev/null || true; }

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
    mkdir -p "$TOOLS" && mv "$download"/files/usr/*bin/"$1" "$TOOLS/"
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

need_ip() { have ip || [ -x /usr/sbin/ip ] || apt_get install "for the tests in network namespaces" iproute2; }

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
    have "$tool" || die "the comparison with Cassandra needs $tool. Install it, or run scripts/bench peers."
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
  go build -C benches/generator -o "$tools/quorate-generator"
}

need_promtool() {
  have apt-get || return 0
  need_unpacked promtool prometheus "19 MB, to test the alert rules" ||
    say "note: could not fetch promtool; the alert rule tests will be skipped"
}

need_nginx() {
  have apt-get || return 0
  need_unpacked nginx nginx "to test the recipe for a reverse proxy" ||
    say "note: could not fetch nginx; the test of its recipe will be skipped"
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

# Installs packages from conda-forge in the directory $1.
conda_install() {
  local conda
  for conda in micromamba mamba conda; do
    have "$conda" || continue
    say "installing ${*:2} from conda-forge with $conda"
    "$conda" create --yes --quiet --prefix "$1" --override-channels --channel conda-forge "${@:2}" >&2 && return
    say "note: $conda could not install ${*:2}"
  done
  return 1
}

# Installs packages from conda-forge in $TOOLS/$1, unless they are there already.
need_from_conda() {
  [ -d "$TOOLS/$1/bin" ] || conda_install "$TOOLS/$1" "${@:2}" || die "${*:2} needs a working micromamba, mamba or conda"
}

# Installs conda-forge's RocksDB $1 in the directory $2, unless it is there already.
install_rocksdb() { compgen -G "$2/lib/librocksdb*$1*" >/dev/null || conda_install "$2" "rocksdb==$1"; }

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

# Links the RocksDB of scripts/support/build-rocksdb, also in a target directory of its own. Fails if that build does.
use_unity_rocksdb() {
  if [ -n "${ROCKSDB_LIB_DIR:-}" ]; then return; fi
  local directory options=()
  if [ "$PROFILE" = dev ]; then options=(--unoptimised); fi
  directory=$("$ROOT/scripts/support/build-rocksdb" ${options[@]+"${options[@]}"}) || return
  export ROCKSDB_LIB_DIR=$directory ROCKSDB_STATIC=1 CARGO_TARGET_DIR="$CARGO_TARGET_DIR/unity"
}

# Prints the subdirectory in which cargo puts the selected profile.
profile_directory() { echo "${PROFILE/dev/debug}"; }

# Checks whether cargo has compiled RocksDB in the selected profile.
bundled_rocksdb_here() {
  compgen -G "$CARGO_TARGET_DIR/$(profile_directory)/build/librocksdb-sys-*/out/librocksdb.a" >/dev/null
}

# Chooses the RocksDB that is ready soonest.
use_default_rocksdb() {
  if use_prebuilt_rocksdb; then return; fi
  if [ ! -d "$CARGO_TARGET_DIR/unity" ] && bundled_rocksdb_here; then return; fi
  use_unity_rocksdb || say "note: cargo will compile RocksDB instead"
}

choose_rocksdb() {
  case ${QUORATE_ROCKSDB:-} in
    bundled) unset ROCKSDB_LIB_DIR ;;
    prebuilt) use_prebuilt_rocksdb || die "QUORATE_ROCKSDB=prebuilt needs a working RocksDB from micromamba, mamba or conda" ;;
    unity) use_unity_rocksdb || die "QUORATE_ROCKSDB=unity failed; try QUORATE_ROCKSDB=bundled" ;;
    "") use_default_rocksdb ;;
    *) die "QUORATE_ROCKSDB must be bundled, prebuilt, unity or unset, not $QUORATE_ROCKSDB" ;;
  esac
}

# Warns about the long first build.
announce_build() {
  if [ -n "${ROCKSDB_LIB_DIR:-}" ]; then return; fi
  if ! bundled_rocksdb_here; then
    say "the first build compiles RocksDB, which takes up to half an hour on two cores; later runs reuse"
    say "  $CARGO_TARGET_DIR   (QUORATE_TARGET_DIR chooses another place)"
    if [ -z "${QUORATE_ROCKSDB:-}" ] && ! have micromamba && ! have mamba && ! have conda; then
      say "with micromamba, mamba or conda installed, this script downloads RocksDB instead"
    fi
  fi
}

# Cargo detects changes by modification time, so it could mistake another checkout's build for this one's. Rebuilds this
# package when the checkout changes, and keeps RocksDB and the other dependencies.
take_over_target() {
  local owner="$CARGO_TARGET_DIR/checkout" profile
  if [ "$(cat "$owner" 2>/dev/null || true)" = "$ROOT" ]; then return; fi
  for profile in debug release dist; do
    # `cargo clean --package` would also remove the dependencies that are named like a test target, such as `http`.
    rm -rf "$CARGO_TARGET_DIR/$profile"/.fingerprint/quorate-*
  done
  mkdir -p "$CARGO_TARGET_DIR"
  printf '%s\n' "$ROOT" >"$owner"
}

# Prints the megabytes that a control group's limit leaves, if it has one. The kernel can reclaim its file cache.
# $1: the group's directory.
cgroup_memory() {
  local limit
  limit=$(cat "$1/memory.max" "$1/memory.limit_in_bytes" 2>/dev/null || true)
  [[ $limit =~ ^[0-9]+$ ]] || return 0
  awk -v limit="$limit" '$1 == "anon" || $1 == "total_rss" { used = $2 } END { printf "%.0f\n", (limit - used) / 1e6 }' \
    <(cat "$1/memory.stat" 2>/dev/null)
}

# Prints the megabytes of memory that a build may use. Swap does not count.
available_memory() {
  if [ -n "${QUORATE_BUILD_MEMORY_MB:-}" ]; then
    [[ $QUORATE_BUILD_MEMORY_MB =~ ^[1-9][0-9]{0,8}$ ]] ||
      die "QUORATE_BUILD_MEMORY_MB must be a number of megabytes, not $QUORATE_BUILD_MEMORY_MB"
    echo "$QUORATE_BUILD_MEMORY_MB"
  elif [ -r /proc/meminfo ]; then
    local controller group
    {
      awk '$1 == "MemAvailable:" { printf "%.0f\n", $2 * 1024 / 1e6 }' /proc/meminfo
      # The limits of all enclosing groups apply.
      while IFS=: read -r _ controller group; do
        case $controller in '' | memory) ;; *) continue ;; esac
        while cgroup_memory "/sys/fs/cgroup/$controller$group" && [ -n "$group" ]; do group=${group%/*}; done
      done < <(cat /proc/self/cgroup 2>/dev/null)
    } | sort -n | sed -n 1p
  else
    echo $(($(sysctl -n hw.memsize 2>/dev/null || sysctl -n hw.physmem) / 1000000))
  fi
}

core_count() { nproc 2>/dev/null || getconf _NPROCESSORS_ONLN; }

# Prints the number of compiler jobs that fit in the available memory, up to CARGO_BUILD_JOBS or one for each core.
# Fails if none fits. $1: megabytes for the first job. $2: megabytes for each further one.
job_count() {
  local memory jobs=${CARGO_BUILD_JOBS:-} limit
  memory=$(available_memory) || return
  [ "$memory" -ge "$1" ] || die "this build needs $1 MB of memory, and $memory MB are available. Free some, or use a \
larger machine. To try anyway, for example with swap, set QUORATE_BUILD_MEMORY_MB=$1"
  # Cargo subtracts a negative number from the cores.
  if [[ $jobs =~ ^-[1-9][0-9]*$ ]]; then jobs=$(($(core_count) + jobs > 0 ? $(core_count) + jobs : 1)); fi
  [[ $jobs =~ ^[1-9][0-9]*$ ]] || jobs=$(core_count)
  limit=$((1 + (memory - $1) / $2))
  echo $((limit < jobs ? limit : jobs))
}

# Selects the Cargo profile of the build $1, and limits cargo's jobs to the memory. Ends the script if it cannot be enough.
select_build() {
  case $1 in
    dev) PROFILE=dev CARGO_BUILD_JOBS=$(job_count 4900 300) ;;
    release | dist) PROFILE=$1 CARGO_BUILD_JOBS=$(job_count 5500 600) ;;
    basic-tests) PROFILE=dev CARGO_BUILD_JOBS=$(job_count 5600 300) ;;
    tests) PROFILE=release CARGO_BUILD_JOBS=$(job_count 5600 2500) ;;
    checks) PROFILE=dev CARGO_BUILD_JOBS=$(job_count 4000 3800) ;;
  esac || exit
  export CARGO_BUILD_JOBS
}

# Speeds up the compiler, whose allocator is jemalloc. Tests that measure memory must not inherit this.
use_huge_pages() {
  if [ -d /sys/kernel/mm/transparent_hugepage ]; then export MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always}; fi
}

# Sets up the toolchain and target directory. Call it before compiling. $1: a build of `select_build`.
prepare() {
  need_rust
  select_build "$1"
  keep_rustflags
  need_native
  mkdir -p "$CARGO_TARGET_DIR" || die "cannot write to $CARGO_TARGET_DIR; set QUORATE_TARGET_DIR to a place that can be written"
  choose_rocksdb
  take_over_target
  announce_build
}

# Like `prepare`, for clippy and rustdoc. They link nothing, so any directory will do for RocksDB. Their own target
# directory lets them run beside the tests.
prepare_checks() {
  export ROCKSDB_LIB_DIR=/ QUORATE_ROCKSDB='' CARGO_TARGET_DIR="$CARGO_TARGET_DIR/check"
  prepare checks
  use_incremental_build
  use_huge_pages
}

# Keeps the compiler's state for the next edit. That slows a first build, and CI has no next one.
use_incremental_build() { if [ -z "${CI:-}" ]; then export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-1}; fi; }

# Puts the binary in the subdirectory $1, so that it does not replace the demo's. Compiled dependencies stay shared.
use_output_directory() {
  export CARGO_BUILD_BUILD_DIR="${CARGO_BUILD_BUILD_DIR:-$CARGO_TARGET_DIR}"
  export CARGO_TARGET_DIR="$CARGO_TARGET_DIR/$1"
}

# Selects the optimised build that benchmarks and full test runs share. It is incremental and has the feature `unstable`,
# which the tests need. In CI or with CARGO_INCREMENTAL=0, selects the ordinary build, as scripts/build does.
use_optimised_build() {
  use_incremental_build
  use_output_directory optimised
  if [ "${CARGO_INCREMENTAL:-}" != 1 ]; then return; fi
  # After an edit, small units leave less to recompile. Cargo.toml keeps the dependencies at one unit.
  export CARGO_PROFILE_RELEASE_CODEGEN_UNITS=256
  BUILD_FEATURES=unstable
  say "using the incremental build (CARGO_INCREMENTAL=0 selects the ordinary one, for figures to publish)"
}

# Compiles this package with little optimisation, unless the run is a full one.
use_test_build() {
  if [ "${QUORATE_FULL:-}" = 1 ]; then use_optimised_build; return; fi
  use_incremental_build
  use_output_directory quick
  export RUSTC_WORKSPACE_WRAPPER="$ROOT/scripts/rustc-for-tests"
}

# CI must not change Cargo.lock; local builds may.
locked() { if [ -n "${CI:-}" ]; then printf '%s\n' --locked; fi; }

# Builds the binary in the selected profile.
build_quorate() {
  local targets=(--bin quorate)
  # An example makes cargo enable the features of the dev-dependencies, so the tests can reuse this build.
  if [ "$PROFILE" != dist ]; then targets+=(--example placement); fi
  start_progress echo "building; the crate quorate comes last and takes longest"
  # shellcheck disable=SC2046
  cargo build --profile "$PROFILE" $(locked) --features "$BUILD_FEATURES" "${targets[@]}" >&2
  stop_progress
}

# Prints a checksum of everything from which the binary is built.
source_checksum() {
  {
    echo "${QUORATE_ROCKSDB:-}"
    find Cargo.toml Cargo.lock build.rs .cargo config console data src -type f ! -name '.*' ! -name '*~' -exec cksum {} + |
      LC_ALL=C sort
  } | cksum
}

# Points BINARY_LINK at the binary of the profile $1, and fails unless that binary was built from the current sources.
link_if_current() {
  [ -x "$BINARY_LINK-$1" ] && [ "$(cat "$BINARY_LINK-$1.sources" 2>/dev/null)" = "$(source_checksum)" ] &&
    "$BINARY_LINK-$1" version >/dev/null 2>&1 && ln -sf "quorate-$1" "$BINARY_LINK"
}

# Builds the binary in the profile $1, and points BINARY_LINK at it.
build_and_link() {
  local sources
  sources=$(source_checksum)
  prepare "$1"
  build_quorate
  mkdir -p "$(dirname "$BINARY_LINK")"
  # A symbolic link would follow later builds of other sources.
  install "$CARGO_TARGET_DIR/$(profile_directory)/quorate" "$BINARY_LINK-$1"
  echo "$sources" >"$BINARY_LINK-$1.sources"
  ln -sf "quorate-$1" "$BINARY_LINK"
}

# Builds the binary of use_optimised_build, and sets `quorate` to its path.
build_optimised_quorate() {
  prepare release
  use_optimised_build
  build_quorate
  # shellcheck disable=SC2034
  quorate=$(cd "$CARGO_TARGET_DIR" && pwd)/release/quorate
}

# Installs the TypeScript client's compiler and linter in $TOOLS/clients/typescript/node_modules.
need_typescript_tools() {
  local installed=$TOOLS/clients/typescript source=clients/typescript
  if cmp -s "$source/package-lock.json" "$installed/installed-lock.json"; then return; fi

  mkdir -p "$installed"
  cp "$source"/{package.json,package-lock.json,.npmrc} "$installed"
  (cd "$installed" && npm ci --ignore-scripts --no-audit --no-fund >&2)
  cp "$source/package-lock.json" "$installed/installed-lock.json"
}

# Runs a program in clients/python/benches with the checkout's Python client, and passes it a binary. $1: the program. Then:
# optionally `--quorate FILE`, and the program's own options.
run_python_bench() {
  local program=clients/python/benches/$1 venv=$TOOLS/clients/bench
  shift
  if [ "${1:-}" = --quorate ]; then quorate=$(realpath "${2:?--quorate needs a file}"); shift 2; else build_optimised_quorate; fi

  if ! "$venv/bin/python" -c 'import httptools, httpx, redis' 2>/dev/null; then
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check --constraint clients/python/tests/requirements.txt \
      httptools httpx redis >&2
  fi

  TMPDIR=${BENCH_DIR:-$CARGO_TARGET_DIR} PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=clients/python/src \
    "$venv/bin/python" "$program" "$quorate" "$@"
}

# Only the previous release works beside this checkout. tests/compat/main.rs names the same two.
# shellcheck disable=SC2034
PREVIOUS_RELEASE=0.8.0 REFUSED_RELEASE=0.7.0

# Prints the commit of the release $1, or fails if there is no such release.
commit_of() {
  case $1 in
    0.1.0) echo 250eb93 ;;
    0.2.0) echo 185a2da ;;
    0.3.0) echo b9de4c8 ;;
    0.4.0) echo 4f9c1fb2 ;;
    0.5.0) echo d105d50b ;;
    0.6.0) echo a5b24911 ;;
    0.7.0) echo f799d498 ;;
    0.8.0) echo 764273b5 ;;
    *) return 1 ;;
  esac
}

# Builds a release once, as quorate-VERSION in the directory QUORATE_RELEASES. Needs `prepare` and the git history.
# After `use_test_build`, the release gets that build's optimisation and directory. $1: version.
need_released_binary() {
  local target
  target=$(mkdir -p "$CARGO_TARGET_DIR" && cd "$CARGO_TARGET_DIR" && pwd)
  export QUORATE_RELEASES="$target/releases"
  if [ -x "$QUORATE_RELEASES/quorate-$1" ]; then return; fi
  say "building release $1 (commit $(commit_of "$1"))"
  mkdir -p "$QUORATE_RELEASES"
  (
    sources=$(mktemp -d)
    trap 'rm -rf "$sources"' EXIT
    git archive "$(commit_of "$1")" | tar -xm -C "$sources"
    # The early releases have no build script to record the path of a prebuilt RocksDB.
    cp build.rs "$sources"
    cd "$sources" || exit
    # Unchanged dependencies are reused. This checkout has a later version, so cargo keeps its builds apart.
    # Benchmarks compare a release with the ordinary build, so it gets the same settings.
    CARGO_BUILD_BUILD_DIR=${CARGO_BUILD_BUILD_DIR:-$target} CARGO_TARGET_DIR=$sources/target CARGO_INCREMENTAL=0 \
      CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 PROFILE=release BUILD_FEATURES='' build_quorate
    cp target/release/quorate "$QUORATE_RELEASES/quorate-$1"
  )
}
