# shellcheck shell=bash
# Follows the guides, and waits for the results.

# An emulated command needs seconds for its first TLS handshake.
# shellcheck disable=SC2034
SLOW_MACHINE='--timeout 20s'

step() { say "[$SECONDS s] $*"; }

# Prints the first indented block with the text $2 in the file $1, which is a guide or has a header comment.
documented() {
  sed -E 's/^#( |$)//' "$ROOT/$1" |
    awk -v RS= -v text="$2" '/^  / && index($0, text) && !found++ { sub(/\n[^ ].*/, ""); print } END { exit !found }' ||
    die "$1 has no command with '$2'"
}

# Runs the block that `documented` finds.
follow() {
  local commands
  commands=$(documented "$@")
  eval "$commands"
}

wait_until() {
  local end=$((SECONDS + 600)) output
  until output=$("$@" 2>&1); do
    [ "$SECONDS" -lt "$end" ] || die "timed out waiting for '$*': $output"
    # Polling slows an emulated machine.
    sleep $((SECONDS > end - 590 ? 3 : 0)).3
  done
}

# Succeeds if a command does, and its output matches the pattern $1.
prints() {
  local output
  output=$("${@:2}") && grep -Eq -- "$1" <<<"$output" && return
  say "expected '$1' from '${*:2}', but got: $output"
  return 1
}

# Prints the variables that a backup needs.
backup_settings() {
  printf '%s\n' BACKUP_URL=s3://backups/shop AWS_ACCESS_KEY_ID=test-key-id AWS_SECRET_ACCESS_KEY=test-secret-key \
    AWS_REGION=us-east-1 AWS_ALLOW_HTTP=true "AWS_ENDPOINT_URL=http://$GATEWAY:9000"
}

# Verifies the backups, and restores the archive of `orders` into `restored`. The arguments are the quorate command.
restore_archive() {
  # Once a point has this write, it has all earlier ones.
  "$@" put orders last-write 1 --timeout 10s
  wait_until has_archived_last_write "$@"
  "$@" backup verify s3://backups/shop
}

has_archived_last_write() {
  "$@" backup restore s3://backups/shop --bucket orders --at latest --into restored --skip-existing &&
    "$@" get restored last-write
}
