# shellcheck shell=bash
# Cuts the power of a machine whose disks lose every write that was not flushed.
#
# Each file system has a cluster with one copy of each key, so that no replica can hide a loss. Its second node joins
# during the last cuts. A separate node with durability=os shows that the check can fail.

FILE_SYSTEMS=(ext4 xfs)
declare -A PORTS=([ext4]=7400 [ext4-joiner]=7410 [ext4-os]=7420 [xfs]=7500 [xfs-joiner]=7510 [xfs-os]=7520)

section_power_cuts() {
  need_machine_image
  need_package
  need_packages nbdkit xfsprogs
  isolate test_power_cuts
}

# nbdkit is the disk's volatile cache: it passes a write on only when the machine flushes it.
restore_power() {
  local fs drives=()
  DISK_PIDS=()
  for fs in "${FILE_SYSTEMS[@]}"; do
    rm -f "$fs.socket"
    TMPDIR=/run nbdkit --foreground --unix "$fs.socket" --filter cache file "$fs.img" cache=writeback &
    DISK_PIDS+=($!)
    wait_until test -S "$fs.socket"
    drives+=(-drive "file=nbd:unix:$fs.socket,format=raw,if=virtio")
  done
  power_on alpha "${drives[@]}"
}

# Enables a copy of the packaged unit for node $1, with further lines of [node].
enable_node() {
  local fs=${1%-*} port=${PORTS[$1]}
  run_on alpha <<END
cat >/etc/quorate/$1.toml <<TOML
cluster = { n = 1, partitions = 64 }
[node]
name = "$1"
data_dir = "/var/lib/quorate/$fs/$1"
insecure = true
memory = "256MiB"
client_listen = "0.0.0.0:$port"
admin_listen = "0.0.0.0:$((port + 1))"
peer_listen = "192.0.2.11:$((port + 2))"
$(printf '%s\n' "${@:2}")
TOML
sed s/quorate.toml/$1.toml/ /usr/lib/systemd/system/quorate.service >/etc/systemd/system/node-$1.service
systemctl enable --quiet --now --no-block node-$1
sync -f /
END
  if [[ $* != *seeds* ]]; then wait_until quorate init --endpoint "$(node_url "$1")"; fi
}

node_url() { echo "http://192.0.2.11:$((PORTS[$1] + ${2:-0}))"; }
is_ready() { request --fail-with-body "$(node_url "$1" 1)/readyz"; }
is_compacting() { request "$(node_url "$1" 1)/metrics" | grep '^quorate_store_compactions_running [1-9]'; }
is_joining() { quorate status --endpoint "$(node_url "$1")" -o json | jq -e '.change and all(.members[]; .state != "down")'; }

start_compactions() {
  local fs
  for fs in "${FILE_SYSTEMS[@]}"; do
    while quorate compact --endpoint "$(node_url "$fs")"; do :; done >>compactions.log 2>&1 &
  done
  wait_until eval 'is_compacting ext4 && is_compacting xfs'
}

check_joins() { wait_until eval 'is_joining ext4 && is_joining xfs'; }

# Writes to the nodes from $2 on, calls $1, cuts the power, and waits until they are ready again.
cut_power_after() {
  local node
  for node in "${@:2}"; do start_writer "$node" "$(bucket_url "$(node_url "$node")")"; done
  wait_for_writes "${@:2}"
  sleep "0.$RANDOM"
  "$1"
  power_off alpha "${DISK_PIDS[@]}"
  touch stop-writers
  restore_power
  stop_writers
  for node in "${@:2}"; do wait_until is_ready "$node"; done
}

# Makes $1 cuts, each after a call of $2. Each cut's writes are checked at once, and kept for a check at the end.
survive_cuts() {
  local fs
  for _ in $(seq "$1"); do
    step "cut $((++CUTS))"
    cut_power_after "$2" "${FILE_SYSTEMS[@]}"
    if [ "$2" = check_joins ]; then check_joins; fi
    for fs in "${FILE_SYSTEMS[@]}"; do
      verify_writes "$fs"
      cat "$fs.writes" >>"all-$fs.writes"
      rm "$fs.writes"
    done
  done
}

lose_unflushed_writes() {
  local node lost
  for node in ext4-os xfs-os; do enable_node "$node" 'durability = "os"'; done
  cut_power_after true ext4-os xfs-os
  for node in ext4-os xfs-os; do
    lost=$(wrong_reads "$node" | grep -c ' 404 http') || die "$node lost no write, so the cuts prove nothing"
    step "$node lost $lost of $(count_acknowledged "$node") acknowledged writes, as expected"
  done
  ssh alpha 'systemctl disable --quiet --now node-ext4-os node-xfs-os'
}

test_power_cuts() {
  local fs
  CUTS=0
  # shellcheck disable=SC2034
  WRITES_PER_SECOND=30
  create_machines machine alpha
  for fs in "${FILE_SYSTEMS[@]}"; do truncate --size 8G "$fs.img" && "mkfs.$fs" -q -L "$fs" "$fs.img"; done
  restore_power
  install_package alpha "$PACKAGE"
  run_on alpha <<'END'
# The writers create no buckets, so that a cut can hit only their writes.
rm /etc/default/quorate
for fs in ext4 xfs; do
  echo "LABEL=$fs /var/lib/quorate/$fs $fs X-mount.mkdir" >>/etc/fstab
  mount /var/lib/quorate/$fs
  chown quorate: /var/lib/quorate/$fs
done
sync
END
  lose_unflushed_writes

  step "cutting the power during writes"
  for fs in "${FILE_SYSTEMS[@]}"; do enable_node "$fs"; done
  survive_cuts 8 true

  step "cutting the power during compactions"
  head -c 24000 /dev/urandom | base64 -w 0 >ballast
  for fs in "${FILE_SYSTEMS[@]}"; do
    request --fail-early --fail-with-body -X PUT --data @ballast "$(node_url "$fs")/v1/kv/ballast/[1-600]?timeout=20s"
  done
  survive_cuts 6 start_compactions

  step "cutting the power during joins"
  for fs in "${FILE_SYSTEMS[@]}"; do
    enable_node "$fs-joiner" "seeds = [\"192.0.2.11:$((PORTS[$fs] + 2))\"]" 'limits.transfer_rate = "16KiB"'
  done
  survive_cuts 6 check_joins

  step "finishing the joins at full speed"
  ssh alpha 'sed -i /transfer_rate/d /etc/quorate/*-joiner.toml && systemctl restart --no-block node-ext4-joiner node-xfs-joiner'
  for fs in "${FILE_SYSTEMS[@]}"; do
    wait_until is_ready "$fs-joiner"
    verify_writes "all-$fs"
    cmp <(for _ in {1..600}; do cat ballast; done) <(request "$(node_url "$fs")/v1/kv/ballast/[1-600]?timeout=20s")
  done
}
