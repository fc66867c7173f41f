# shellcheck shell=bash disable=SC2034
# The manifests in packaging/, as their headers and the guides describe them. A client uses the Service throughout.

section_kubernetes() {
  need_image
  need_binary
  need_kubernetes
  need_s3
  isolate test_stateful_set
}

section_fleet() {
  need_kubernetes
  build_fleet_image
  isolate test_fleet
}

build_fleet_image() (
  need_base_images
  if [ -z "$EXAMPLE" ]; then
    prepare release
    use_optimised_build
    cargo build --release --features "$BUILD_FEATURES" --example regional_tier
    EXAMPLE=$CARGO_TARGET_DIR/release/examples/regional_tier
  fi
  install -D "$EXAMPLE" "$STORE/fleet/regional_tier"
  archive_libraries "$EXAMPLE" | tar -x -C "$STORE/fleet" --transform 's|.*/||'
  build_image fleet docker.io/library/regional-tier:latest --file - "$STORE/fleet" <<'END'
FROM localhost/debian
COPY . /usr/local/bin/
ENV LD_LIBRARY_PATH=/usr/local/bin
END
)

admin_in_pod() { kubectl exec quorate-0 -- quorate "$@" --timeout 20s; }

allows_evictions() { prints "^$1\$" kubectl get pdb -o 'jsonpath={..status.disruptionsAllowed}'; }

lose_volume() {
  local address
  add_volumes
  # The last line may be incomplete.
  head -n -1 client.writes >rebuilt.writes
  kubectl delete pvc data-quorate-0 --wait=false
  change kubectl delete pod quorate-0
  prints 'wiped, restored or replaced' kubectl logs quorate-0
  # A quorum read would succeed even if the new replica were empty.
  address=$(kubectl get pod quorate-0 -o 'jsonpath={.status.podIP}')
  local CREDENTIALS=("${CREDENTIALS[@]}" --connect-to "::$address:")
  sed -i 's|$|\&r=1|' rebuilt.writes
  verify_writes rebuilt
}

shrink_stateful_set() {
  local commit
  commit=$(admin_in_pod layout plan --leave quorate-3 2>&1 | grep -Eo 'layout commit \w+ --version [0-9]+')
  # shellcheck disable=SC2086
  admin_in_pod $commit --wait
  change kubectl scale "$WORKLOAD" --replicas 3
  kubectl delete pvc data-quorate-3
}

start_backup_pods() {
  start_s3 "$RUN/s3" "$GATEWAY" 9000
  kubectl exec quorate-0 -- quorate bucket set orders changes=true --timeout 10s
  kubectl create secret generic quorate-backup --from-env-file <(backup_settings)
  follow packaging/kubernetes-archive/deployment.yaml apply
  kubectl apply -k packaging/kubernetes-backup
  kubectl create job first-backup --from cronjob/quorate-backup
  kubectl wait --for condition=Complete --timeout 5m job/first-backup
}

test_stateful_set() {
  WORKLOAD=statefulset/quorate
  PODS=app.kubernetes.io/component=node
  start_kubernetes quorate
  add_volumes
  use_namespace quorate
  # An emulated node would take twenty minutes to fetch the default number of partitions.
  sed -i '/^\[cluster\]/a partitions = 32' packaging/kubernetes/quorate.toml
  step "bootstrapping"
  change follow docs/guides/packaging.md 'create namespace'
  follow docs/guides/packaging.md 'create configmap'
  use_credentials credentials
  assert_misspelt_bucket_is_refused https://quorate.quorate.svc.cluster.local:7400
  create_orders https://quorate.quorate.svc.cluster.local:7400
  start_writer client "$(bucket_url https://quorate.quorate.svc.cluster.local:7400)"
  wait_for_writes client
  assert_strangers_are_refused https://quorate.quorate.svc.cluster.local:7400
  step "rolling out an update"
  without_failures client change kubectl set env "$WORKLOAD" QUORATE_NODE__MEMORY=900MiB
  step "draining a worker"
  wait_until allows_evictions 1
  without_failures client drain_a_worker allows_evictions 0
  step "losing the first seed's volume"
  without_failures client lose_volume
  step "scaling to four pods and back"
  without_failures client change kubectl scale "$WORKLOAD" --replicas 4
  without_failures client shrink_stateful_set
  step "starting a backup job and a follower"
  without_failures client start_backup_pods
  stop_writers
  verify_writes client
  wait_until admin_in_pod doctor
  step "restoring the follower's archive"
  # shellcheck disable=SC2046
  restore_archive kubectl exec quorate-1 -- env $(backup_settings) quorate
  verify_writes client restored
}

# Kills one instance, which its kubelet restarts without data at the same address.
kill_instance() {
  ssh "$(worker_of_first_pod)" pkill -KILL --oldest --exact regional_tier
  wait_until prints 137 kubectl get pods -o 'jsonpath={..lastState.terminated.exitCode}'
}

test_fleet() {
  WORKLOAD=deployment/regional-tier
  PODS=app.kubernetes.io/name=regional-tier
  WRITE_METHOD=POST
  start_kubernetes fleet
  use_namespace towns
  step "bootstrapping"
  change follow docs/guides/fleets.md 'create namespace'
  start_writer client http://regional-tier.towns.svc.cluster.local:8000/towns/KEY/visitors
  step "rolling out an update"
  without_failures client change kubectl rollout restart "$WORKLOAD"
  step "scaling to six pods and back"
  without_failures client change kubectl scale "$WORKLOAD" --replicas 6
  without_failures client change kubectl scale "$WORKLOAD" --replicas 3
  step "draining a worker"
  without_failures client drain_a_worker change true
  step "killing an instance"
  change kill_instance
  step "deleting a pod without a grace period"
  change kubectl delete --force "$(kubectl get pods -o name | tail -n 1)"
  wait_for_writes client
  stop_writers
  verify_writes client
}
