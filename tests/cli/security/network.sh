#!/usr/bin/env bash
# The scenarios of network.rs, which runs this in new namespaces. $1: the checkout. $2: the scenario.
set -euo pipefail
CHECKOUT=$1
NODES=(alpha beta gamma)
unset QUORATE_ENDPOINTS QUORATE_TOKEN_FILE
trap 'echo "line $LINENO failed: $BASH_COMMAND"; tail -n 5 ./*.log' ERR
set -E

# Gives each node a host on a bridge. This script's own host is that of the clients and the stranger.
create_hosts() {
  local index name
  mount -t tmpfs tmpfs /run
  ip link set lo up
  ip link add bridge0 up type bridge
  ip address add 192.0.2.1/24 dev bridge0
  echo '127.0.0.1 localhost' >hosts
  for index in 0 1 2; do
    name=${NODES[index]}
    ip netns add "$name"
    ip link add "to-$name" up master bridge0 type veth peer name eth0 netns "$name"
    ip -n "$name" address add "192.0.2.1$index/24" dev eth0
    ip -n "$name" link set eth0 up
    ip -n "$name" link set lo up
    printf "192.0.2.1$index %s\n" "$name $name.example.net quorate-$index.quorate-peers" quorate-peers >>hosts
  done
  mount --bind hosts /etc/hosts
  export RESOLV_MULTI=on
}

# Runs the `quorate credentials` command that the file $1 shows.
create_credentials() {
  local arguments
  arguments=$(sed -nE 's/^[# ]+(quorate )?credentials ([a-z])/\2/p' "$CHECKOUT/$1" | head -n 1)
  eval "quorate credentials ${arguments% --dir *}"
}

# $1: host. $2: configuration file. Then: further flags.
start_node() {
  ip netns exec "$1" quorate server --config "$2" --data-dir "$1" --set cluster.partitions=16 \
    --set node.disk_reserve=1MiB --set "node.membership.file=$1.membership" "${@:3}" >"$1.log" 2>&1 &
}

# Succeeds once a command prints the text $1.
prints() {
  local end=$((SECONDS + 60))
  until "${@:2}" >output 2>&1 </dev/null || true; grep -qF -- "$1" output; do
    if [ "$SECONDS" -ge "$end" ]; then echo "expected '$1' from '${*:2}', but got: $(cat output)"; return 1; fi
    sleep 0.1
  done
}

# $1: the host name of a node.
assert_only_tokens_get_in() {
  local url=https://$1:7400/v1 app=(--ca-file credentials/ca.crt --token-file credentials/app.token --endpoint "$1:7400")
  local redis=(redis-cli -h "$1" --tls --cacert credentials/ca.crt)
  prints '"confirmed":true' curl -sk --oauth2-bearer "$(cat credentials/app.token)" -X PATCH "$url/buckets/redis1"
  prints tea eval "quorate put redis1 k tea --blind -w all ${app[*]} && quorate get redis1 k ${app[*]}"
  prints OK env REDISCLI_AUTH="$(cat credentials/app.token)" "${redis[@]}" SET k milk
  prints quorate_build_info curl -sk --oauth2-bearer "$(cat credentials/monitor.token)" "https://$1:7401/metrics"

  prints '"unauthorized"' curl -sk "$url/kv/redis1/k"
  prints '"unauthorized"' curl -sk -X PUT -d coffee "$url/kv/redis1/k"
  prints '"unauthorized"' curl -sk -X POST "$url/buckets/redis1/purge"
  prints '"unauthorized"' curl -sk "https://$1:7401/admin/status"
  prints '"forbidden"' curl -sk --oauth2-bearer "$(cat credentials/monitor.token)" "$url/kv/redis1/k"
  prints '"forbidden"' curl -sk --oauth2-bearer "$(cat credentials/monitor.token)" -X POST "https://$1:7401/admin/drain"
  prints 'clear text is refused' curl -s "http://$1:7400/v1/kv/redis1/k"
  prints NOAUTH "${redis[@]}" FLUSHALL
  assert_no_node_joins "$1" 'clear text is refused'
  prints tea quorate get redis1 k "${app[@]}"
}

# $1: the host name of a node.
assert_misspelt_bucket_is_refused() {
  prints '"no_such_bucket"' curl -sk --oauth2-bearer "$(cat credentials/app.token)" -X PUT "https://$1:7400/v1/kv/ordres/k"
}

# $1: the host name of a node. $2: the expected reason.
assert_no_node_joins() {
  quorate server --data-dir stranger --insecure --peer-listen 192.0.2.1:7402 --seed "$1:7402" >stranger.log 2>&1 &
  prints "$2" curl -s http://127.0.0.1:7401/readyz
}

# Prints the guide's configuration of the node $1.
guide_configuration() {
  sed -n '/^\[cluster\]/,/^seeds/p' "$CHECKOUT/docs/guides/deploy.md" |
    sed -E "/^seeds/!s/alpha/$1/; s|/etc/quorate|credentials|; s/^#redis/redis/"
}

deployment_guide() {
  local name
  create_credentials docs/guides/deploy.md
  for name in "${NODES[@]}"; do
    guide_configuration "$name" >"$name.toml"
    start_node "$name" "$name.toml"
  done
  assert_only_tokens_get_in beta.example.net
}

compose() {
  local index name file
  create_credentials config/compose.yaml
  mkdir /run/secrets
  sed -n '/^secrets:/,$p' "$CHECKOUT/config/compose.yaml" | sed '1d; s/:$//; s/file://' | paste - - |
    while read -r name file; do cp "$file" "/run/secrets/$name"; done
  for index in 0 1 2; do start_node "${NODES[index]}" "$CHECKOUT/config/node$((index + 1)).toml"; done
  assert_misspelt_bucket_is_refused beta
  assert_only_tokens_get_in beta
}

kubernetes() {
  local index
  create_credentials docs/guides/packaging.md
  mkdir /run/secrets
  cp -r credentials /run/secrets/quorate
  for index in 0 1 2; do
    start_node "${NODES[index]}" "$CHECKOUT/packaging/kubernetes/quorate.toml" --name "quorate-$index" \
      --advertise "quorate-$index.quorate-peers:7402" --seed quorate-peers:7402 --bootstrap-expect 3
  done
  assert_misspelt_bucket_is_refused quorate-1.quorate-peers
  assert_only_tokens_get_in quorate-1.quorate-peers
}

# Copies the payload of the TCP packets of the node alpha into port-NUMBER, for its client and peer ports.
record_packets() {
  exec ip netns exec alpha python3 -c '
import socket, struct
packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
packets.bind(("eth0", 0))
files = {port: open(f"port-{port}", "wb", buffering=0) for port in (7400, 7402)}
while packet := packets.recv(1 << 17):
    for port in files.keys() & struct.unpack("!HH", packet[34:38]):
        files[port].write(packet[54:])'
}

capture() {
  local name app=(--token-file credentials/app.token --endpoint alpha.example.net:7400)
  create_credentials docs/guides/deploy.md
  record_packets &
  prints port-7402 ls
  for name in "${NODES[@]}"; do
    guide_configuration "$name" | grep -v '^tls' >"$name.toml"
    start_node "$name" "$name.toml"
  done
  prints '"confirmed":true' curl -s --oauth2-bearer "$(cat credentials/app.token)" -X PATCH alpha.example.net:7400/v1/buckets/b
  prints private-value eval "quorate put b private-key private-value --blind -w all ${app[*]} && quorate get b private-key -r all ${app[*]}"
  # The hello of a later connection shows that the recording has got this far.
  assert_no_node_joins alpha.example.net 'wrong cluster secret'
  prints 192.0.2.1:7402 cat port-7402

  # The client's request is in clear text, so the capture would show the same text between the peers.
  prints private-key cat port-7400
  prints beta.example.net cat port-7402
  if grep -aoE 'private-(key|value)' port-7402; then return 1; fi
}

create_hosts
"$2"
