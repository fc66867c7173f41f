# shellcheck shell=bash
# Confines a test to namespaces of its own, with no route out. All its processes, mounts and networks end with it.
# Kubelets and container runtimes change a kernel's global settings, so containers run only in virtual machines.

# The test's address on its bridge, br0.
GATEWAY=192.0.2.1

# Calls a function in new namespaces, with the new directory $RUN for its files.
isolate() {
  need_packages curl iproute2 jq
  RUN=$(mktemp -d)
  export RUN
  unshare --mount --net --pid --kill-child --mount-proc "$SCRIPT" --call run_test "$@" </dev/null ||
    die "$* failed; the logs and data are in $RUN"
  rm -rf "$RUN"
}

run_test() {
  mount -t tmpfs tmpfs /run
  ip link set lo up
  ip link add br0 up address 02:00:00:00:00:01 type bridge
  ip address add "$GATEWAY/24" dev br0
  replace_file /etc/resolv.conf "nameserver $GATEWAY"
  cd "$RUN" || exit
  # The commands of the guides use these paths.
  git -C "$ROOT" ls-files config packaging | tar -c -C "$ROOT" -T - | tar -x
  export no_proxy='*'
  "$@"
}

# Gives the file $1 other lines, within this namespace.
replace_file() {
  local copy
  copy=$(mktemp -p /run)
  printf '%s\n' "${@:2}" >"$copy"
  chmod 644 "$copy"
  mount --bind "$copy" "$1"
}
