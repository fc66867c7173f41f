# shellcheck shell=bash disable=SC2034
# The Compose file under podman in a virtual machine, as its header describes it.

SERVICES=(alpha beta gamma)
declare -A PUBLISHED_PORTS=([alpha]=7400 [beta]=7410 [gamma]=7420)

section_compose() {
  need_image
  need_extended_image podman
  [ -e "$STORE/prometheus.tar" ] || build_prometheus_image
  isolate test_compose
}

install_podman() {
  install_into "$1" aardvark-dns crun curl iptables netavark podman python3-dotenv python3-yaml redis-tools sudo
  # Debian's version has no profiles.
  need_packages python3-pip
  python3 -m pip install --quiet --no-deps --target "$1/usr/lib/python3/dist-packages" podman-compose==1.6.0
  printf '%s\n' '[storage]' 'driver = "overlay"' 'runroot = "/run/containers/storage"' \
    'graphroot = "/var/lib/containers/storage"' >"$1/etc/containers/storage.conf"
  install /dev/stdin "$1/usr/local/bin/docker" <<'END'
#!/bin/bash -e
# Stands for Docker. The image is already built, and `compose up --build` returns when the nodes are healthy.
if [ "$1" != compose ]; then exec podman "$@"; fi
if [ "${*: -1}" = build ]; then exit; fi
if [ "${*: -2}" != 'up --build' ]; then exec python3 -m podman_compose "${@:2}"; fi
docker "${@:1:$#-1}" --no-build --detach
for name in alpha beta gamma; do timeout 300 sh -c "until podman healthcheck run quorate_${name}_1; do sleep 5; done"; done
END
}

# Debian's Prometheus, with the name, user and paths of the official image.
build_prometheus_image() {
  need_base_images
  need_unpacked prometheus prometheus "to scrape the nodes"
  install -D "$(command -v prometheus)" "$STORE/prometheus/prometheus"
  build_image prometheus "docker.io/$(grep -o 'prom/prometheus:.*' config/compose.yaml)" --file - "$STORE/prometheus" <<'END'
FROM localhost/debian
COPY prometheus /usr/local/bin/
RUN install -d -o nobody /prometheus
USER nobody
CMD ["prometheus", "--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]
END
}

start_podman() {
  local image port tunnels=()
  step "booting a machine and loading the images"
  for image in quorate prometheus; do
    command buildah --storage-driver overlay --root "$RUN/images" pull --quiet "docker-archive:$STORE/$image.tar"
  done
  # Otherwise podman takes a store with images for an old one, and chooses CNI.
  printf netavark >images/defaultNetworkBackend
  make_disk images
  create_machines podman alpha
  power_on alpha "${IMAGE_DRIVE[@]}"
  wait_until ssh alpha true
  # Containers inherit both files. The machines' names would hide the services, and the default name servers are public.
  run_on alpha <<<"sed -i /example.net/d /etc/hosts; hostname localhost; echo nameserver $GATEWAY >/etc/resolv.conf"
  ssh alpha mount --mkdir /dev/vdb /var/lib/containers/storage
  podman tag "$(image_name)" quorate:local
  # There is no image of Grafana here.
  sed -i '/^  grafana:/,/^$/d' config/compose.yaml
  # An emulated podman needs many seconds for a health check, so only `up` asks for them.
  sed -i 's/interval: 5s/interval: 1h/; s/timeout: 2s/timeout: 40s/' config/compose.yaml
  tar -c config | ssh alpha tar -x
  # The ports are published only on the machine's loopback address.
  for port in 74{0,1,2}{0,1} 9090; do tunnels+=(-L "$port:127.0.0.1:$port"); done
  ssh -O forward "${tunnels[@]}" alpha
}

docker() { run_on alpha <<<"docker ${*@Q}"; }
podman() { run_on alpha <<<"podman ${*@Q}"; }

wait_until_healthy() {
  local port
  for port in "${PUBLISHED_PORTS[@]}"; do wait_until is_safe "https://127.0.0.1:$((port + 1))"; done
}

survive_container_faults() {
  local name
  for name in "${SERVICES[@]}"; do start_writer "$name" "$(bucket_url "https://127.0.0.1:${PUBLISHED_PORTS[$name]}")"; done
  wait_for_writes "${SERVICES[@]}"

  step "disconnecting gamma, and connecting it at a new address"
  podman network disconnect quorate_default quorate_gamma_1
  wait_until prints 'gamma is down' request https://127.0.0.1:7401/readyz
  wait_for_writes alpha beta
  podman network connect --alias gamma quorate_default quorate_gamma_1
  wait_until_healthy

  for name in "${SERVICES[@]}"; do
    step "restarting $name"
    docker compose -f config/compose.yaml stop "$name"
    prints '^0$' podman wait "quorate_${name}_1"
    docker compose -f config/compose.yaml start "$name"
    wait_until_healthy
  done

  step "killing all nodes, and creating new containers on their volumes"
  podman kill quorate_{alpha,beta,gamma}_1
  docker compose -f config/compose.yaml down
  docker compose -f config/compose.yaml up --build
  wait_for_writes "${SERVICES[@]}"
  podman exec quorate_alpha_1 test -s /var/lib/quorate-membership/membership
  stop_writers
  for name in "${SERVICES[@]}"; do verify_writes "$name"; done
}

test_compose() {
  start_podman
  documented config/compose.yaml 'credentials alpha' | run_on alpha
  ssh alpha tar -c config/credentials | tar -x
  use_credentials config/credentials
  documented config/compose.yaml redis-cli | grep -v doctor | run_on alpha
  # While podman runs a health check, an emulated node can miss the timeout.
  wait_until ssh alpha "$(documented config/compose.yaml redis-cli | grep doctor) $SLOW_MACHINE"
  assert_strangers_are_refused https://127.0.0.1:7400
  assert_misspelt_bucket_is_refused https://127.0.0.1:7400
  create_orders https://127.0.0.1:7400
  survive_container_faults
  prints '^hello$' request https://127.0.0.1:7410/v1/kv/greetings/world
  prints '^hello$' ssh alpha REDISCLI_AUTH="$(cat config/credentials/app.token)" \
    redis-cli -p 7423 --tls --cacert config/credentials/ca.crt GET greeting
  step "starting Prometheus"
  documented config/compose.yaml '--profile metrics' | run_on alpha
  wait_until prints ',"3"\]' request 'http://127.0.0.1:9090/api/v1/query?query=count(quorate_build_info)'
  prints QuorateBackupTooOld request http://127.0.0.1:9090/api/v1/rules
}
