# shellcheck shell=bash
# Clients that write new keys without retries, and check later that every acknowledged one is stored.
#
# Each client has a name, and a URL in which KEY stands for the key. NAME.writes has the status and URL of each write.

CREDENTIALS=()
WRITE_METHOD=PUT
WRITES_PER_SECOND=1
WRITERS=()

request() { curl --silent --connect-timeout 5 --max-time 30 "${CREDENTIALS[@]}" "$@"; }

# Makes requests use the files of `quorate credentials` in the directory $1.
use_credentials() { CREDENTIALS=(--cacert "$1/ca.crt" --oauth2-bearer "$(cat "$1/ops.token")"); }

# $1: URL of a node's client port.
assert_strangers_are_refused() {
  local CREDENTIALS=(--insecure)
  prints '"unauthorized"' request "$1/v1/kv/orders/key"
  prints '"unauthorized"' request -X POST "$1/v1/buckets/orders/purge"
}

# Creates the bucket `orders` through the node $1. The previous release has no PATCH for that.
create_orders() { wait_until prints '"configured":true|"precondition_required"' request -X PUT "$1/v1/buckets/orders"; }

# $1: URL of a node's client port.
assert_misspelt_bucket_is_refused() { wait_until prints '"no_such_bucket"' request -X PUT "$1/v1/kv/ordres/key?timeout=20s"; }

# Prints the URL of the bucket `orders`, or $2, at the node $1. The timeout allows for emulated machines.
bucket_url() { echo "$1/v1/kv/${2:-orders}/KEY?timeout=10s"; }

# $1: name. $2: URL. Each batch has its own connection, and a key's value is its name up to the tilde.
start_writer() {
  local batch
  rm -f stop-writers
  touch "$1.writes"
  until [ -e stop-writers ]; do
    batch=$1-${EPOCHREALTIME/[.,]/}
    request --fail-early --rate "$WRITES_PER_SECOND/s" -X "$WRITE_METHOD" --data "$batch" \
      --write-out '%{stderr}%{http_code} %{url}\n' "${2/KEY/$batch~[1-10]}" || sleep 0.2
  done 2>>"$1.writes" >>"$1.errors" &
  WRITERS+=($!)
}

stop_writers() {
  touch stop-writers
  wait "${WRITERS[@]}"
  WRITERS=()
}

count_acknowledged() { grep -c '^20' "$1.writes" || true; }
has_acknowledged() { [ "$(count_acknowledged "$1")" -ge "$2" ]; }

# Waits until each of these clients has written some more keys.
wait_for_writes() {
  local name
  for name in "$@"; do wait_until has_acknowledged "$name" $(($(count_acknowledged "$name") + 5 + WRITES_PER_SECOND)); done
}

# Fails if a write of the client $1 fails during a command.
without_failures() {
  local before
  wait_for_writes "$1"
  before=$(wc -l <"$1.writes")
  "${@:2}"
  wait_for_writes "$1"
  if tail -n +$((before + 1)) "$1.writes" | grep -v '^20'; then
    die "these writes failed during '${*:2}': $(tail -c 1000 "$1.errors")"
  fi
}

# Prints each wrong response to a read of a key that the client $1 has written. $2: another bucket to read.
wrong_reads() {
  sed -n "s|/kv/orders/|/kv/${2:-orders}/|; s/^20. //p" "$1.writes" >"$1.acknowledged"
  [ -s "$1.acknowledged" ] || die "no write of $1 was acknowledged"
  sed -E 's|.*/(.*)~.*|\1 200 &|' "$1.acknowledged" >"$1.expected"
  sed 's/^/url = /' "$1.acknowledged" | request --config - --write-out ' %{http_code} %{url}\r' |
    tr -d '\n' | tr '\r' '\n' >"$1.found"
  diff --old-line-format= --unchanged-line-format= "$1.expected" "$1.found" || [ $? -eq 1 ]
}

verify_writes() {
  wrong_reads "$@" >"$1.wrong"
  cmp -s "$1.expected" "$1.found" || die "$(wc -l <"$1.wrong") reads of $1's writes are wrong: $(head -n 3 "$1.wrong")"
  step "read back all $(wc -l <"$1.found") acknowledged writes of $1${2:+ from $2}"
}
