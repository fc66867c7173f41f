# shellcheck shell=bash
# Installs the last commit with cargo, and runs it without its sources.

cargo_install() { cargo install --locked --profile dist --target-dir "$STORE/install" "$@" >&2; }

run_installed() {
  local engine
  "$1/bin/quorate" demo >&2
  for engine in sim real; do
    "$1/bin/quorate" lab run --engine "$engine" -r 2 -w 2 --duration 1s --rate 20 --probes 10 --out "$1/$engine" >&2
    [ -s "$1/$engine/report.html" ] || die "$1: the lab wrote no report with the $engine engine"
  done
  echo "$1: ran the demo, and the lab on both engines"
}

section_install() (
  # Users compile the bundled RocksDB. Only an explicit request links another.
  if [ "${QUORATE_ROCKSDB:-}" != prebuilt ]; then unset ROCKSDB_LIB_DIR; fi
  need_rust
  need_native
  if [ "${QUORATE_ROCKSDB:-}" = prebuilt ]; then choose_rocksdb; fi
  git diff --quiet HEAD || say "note: uncommitted changes are not tested"
  scratch=$(mktemp -d)
  trap 'rm -rf "$scratch"' EXIT
  cd "$scratch" || exit
  unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS CARGO_BUILD_RUSTFLAGS
  if [ -n "$UNOPTIMISED" ]; then export CARGO_PROFILE_DIST_OPT_LEVEL=0 CARGO_PROFILE_DIST_LTO=off; fi
  # A private cargo home lets the test delete cargo's own checkout too. It keeps the user's registry settings.
  mkdir -p "$STORE/cargo"
  ln -sf "${CARGO_HOME:-$HOME/.cargo}/config.toml" "$STORE/cargo"
  export CARGO_HOME=$STORE/cargo

  git clone --quiet "$ROOT" checkout
  cargo package --locked --no-verify --manifest-path checkout/Cargo.toml --target-dir checkout/target
  # Drop .cargo/, which cargo ignores when it installs from a registry. --touch marks the sources as changed.
  mkdir crate
  tar -xf checkout/target/package/quorate-*.crate -C crate --strip-components=1 --exclude=.cargo --touch
  cargo_install --root from-git --git "file://$scratch/checkout" quorate
  cargo_install --root from-package --path crate
  rm -rf checkout crate "$STORE/cargo/git"

  run_installed from-git
  run_installed from-package
)
