# shellcheck shell=bash
# Assigns each Rust test to one tier, and builds and runs the tests of a tier. Sourced by scripts/test, which sets `tier`
# to basic, extended, slow or all.
#
# A test is in the tier of its target, unless tests/tiers.txt lists it. Every directory in tests/ with a main.rs is a
# target, and is in the extended tier unless it is named here. So a new test or target always runs somewhere.

BASIC_TARGETS=(unit bins http basics)

all_targets() {
  local main
  printf '%s\n' unit bins doctests
  for main in tests/*/main.rs; do basename "$(dirname "$main")"; done
}

is_among() { [[ " ${*:2} " == *" $1 "* ]]; }

depends_on_real_time() { ! is_among "$1" models sim turmoil repo; }

tier_of() { if is_among "$1" "${BASIC_TARGETS[@]}"; then echo basic; else echo extended; fi; }

# Checks whether the target $1 is built without optimisation. Its tests in a later tier get that tier's build.
uses_demo_build() { [ -z "${QUORATE_FULL:-}" ] && [ "$(tier_of "$1")" = basic ] && is_among "${tier:?}" basic all; }

# Prints the tests that tests/tiers.txt moves out of the target $1. $2: only those that go to this tier.
moved_tests() {
  awk -v target="$1" -v tier="${2:-}" '!/^#/ && $2 == target && (tier == "" || $1 == tier) { print $3 }' tests/tiers.txt
}

# Prints the targets that have tests in the tier $1.
targets_in() {
  local name
  for name in $(all_targets); do
    if is_among "$1" all "$(tier_of "$name")" || [ -n "$(moved_tests "$name" "$1")" ]; then echo "$name"; fi
  done
}

# Runs `cargo test` on one target, in that target's build. $1: target. Then: further arguments.
cargo_test() (
  local target=$1 options
  shift
  case $target in
    unit) options=(--lib) ;;
    bins) options=(--bins) ;;
    doctests) options=(--doc) ;;
    *) options=(--test "$target") ;;
  esac

  if ! uses_demo_build "$target"; then
    use_test_build
    options+=(--release --features unstable)
  elif [ "$target" = unit ]; then
    use_incremental_build
    options+=(--profile dev --features unstable)
  else
    # Without `unstable`, these link the library of scripts/demo.
    options+=(--profile dev)
  fi
  # shellcheck disable=SC2046
  cargo test $(locked) "${options[@]}" "$@"
)

# Prints the path of the binary that the tests of the target $1 run.
binary_of() (
  if ! uses_demo_build "$1"; then
    use_test_build
    echo "$CARGO_TARGET_DIR/release/quorate"
  else
    echo "$CARGO_TARGET_DIR/debug/quorate"
  fi
)

# Compiles the Rust client's driver for clients/contract, in the build of the target $1.
build_contract_driver() (
  local options=(--profile dev)
  if ! uses_demo_build "$1"; then
    use_test_build
    options=(--release --features unstable)
  fi
  # shellcheck disable=SC2046
  cargo build $(locked) "${options[@]}" --example contract-driver
)

# Compiles the targets in the arguments. The unit tests need as much memory as the library, so they compile alone.
build_targets() {
  local name basic=() extended=()
  for name in "$@"; do
    case $name in
      unit | bins | doctests) ;;
      *) if uses_demo_build "$name"; then basic+=("$name"); else extended+=("$name"); fi ;;
    esac
  done

  if [ ${#basic[@]} -gt 0 ]; then cargo_test "${basic[0]}" --no-run "${basic[@]/#/--test=}"; fi
  if is_among unit "$@"; then cargo_test unit --no-run; fi
  if [ ${#extended[@]} -gt 0 ]; then cargo_test "${extended[0]}" --no-run "${extended[@]/#/--test=}"; fi
}

# Fails if a line of tests/tiers.txt would put its test in no tier.
check_tier_list() {
  local tier target test
  while read -r tier target test; do
    if ! is_among "$target" "$(all_targets | xargs)" || ! is_among "$tier" basic extended slow ||
      [ "$tier" = "$(tier_of "$target")" ] || [ -z "$test" ]; then
      die "tests/tiers.txt: expected another tier than the target's own, a target and a test: $tier $target $test"
    fi
  done < <(grep -v '^#\|^$' tests/tiers.txt)
}

# Fails if tests/tiers.txt lists a test that the target $1 does not have.
check_moved_tests() {
  local moved tests unknown
  moved=$(moved_tests "$1")
  [ -n "$moved" ] || return 0
  tests=$(cargo_test "$1" --quiet -- --list) || return
  unknown=$(grep -vxFf <(sed -n 's/: test$//p' <<<"$tests") <<<"$moved") || return 0
  say "error: tests/tiers.txt lists tests that $1 does not have: $unknown"
  return 1
}

# Runs the tests of the target $1 that are in the tier $2, and prints their CPU time. Then: arguments of the test harness.
run_tests() {
  local target=$1 wanted=$2 name cargo_options=() options=("${@:3}")
  if [ "$wanted" != all ]; then
    check_moved_tests "$target" || return
    options+=(--exact)
    if [ "$wanted" = "$(tier_of "$target")" ]; then
      for name in $(moved_tests "$target"); do options+=(--skip "$name"); done
    else
      for name in $(moved_tests "$target" "$wanted"); do options+=("$name"); done
    fi
  fi

  if [ -n "${QUORATE_TEST_TIMES:-}" ] && [ "$target" != doctests ]; then
    # The harness reports times only as an unstable feature. Cargo would rebuild if it saw this variable too.
    cargo_options=(--config 'target."cfg(all())".runner=["env","RUSTC_BOOTSTRAP=1"]')
    options+=(-Zunstable-options --report-time)
  fi

  local TIMEFORMAT="TIMES $target %R %U %S"
  # A test that waits for a slot in tests/support/cpu.rs is not slow.
  time cargo_test "$target" ${cargo_options[@]+"${cargo_options[@]}"} -- ${options[@]+"${options[@]}"} |
    grep --line-buffered -av 'has been running for over'
}
