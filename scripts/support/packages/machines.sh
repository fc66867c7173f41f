# shellcheck shell=bash disable=SC2034
# Virtual machines with Debian and systemd. Without KVM, qemu emulates them.

declare -A HOST_NUMBERS=([alpha]=11 [beta]=12 [gamma]=13 [delta]=14) QEMU_PIDS=()
# Kernel options for emulation. With random addresses, qemu would translate the libraries again for each process.
# Precise timers would wake the machine far more often.
QUICK_BOOT=(quiet norandmaps mitigations=off init_on_alloc=0 cryptomgr.notests audit=0 tsc=reliable
  highres=off nowatchdog psi=0 systemd.mask={getty.target,e2scrub_reap.service})

list_hosts() {
  local name
  echo '127.0.0.1 localhost'
  for name in "${!HOST_NUMBERS[@]}"; do echo "192.0.2.${HOST_NUMBERS[$name]} $name.example.net $name"; done
}

# Installs packages in the directory $1, without starting their services.
install_into() {
  printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$1/usr/sbin/policy-rc.d"
  cp /etc/{hosts,resolv.conf} "$1/etc"
  DEBIAN_FRONTEND=noninteractive unshare --pid --fork --root "$1" --mount-proc sh -c "apt-get update -qq &&
    apt-get install -y -qq --no-install-recommends ${*:2} && apt-get clean" >&2
  rm -rf "$1"/usr/sbin/policy-rc.d "$1"/etc/{hostname,resolv.conf} "$1"/etc/systemd/system/timers.target.wants \
    "$1"/var/lib/apt/lists/*
  list_hosts >"$1/etc/hosts"
}

# Makes the disk $1.img from the files in the directory $1.
make_disk() {
  rm -f "$1.new"
  mkfs.ext4 -q -d "$1" "$1.new" 20G
  mv "$1.new" "$1.img"
}

# Makes the disk $STORE/machine.img, which has nothing that Quorate could depend on by mistake.
need_machine_image() {
  need_packages e2fsprogs openssh-client qemu-system-x86 qemu-utils
  if [ -e "$STORE/machine.img" ]; then return; fi
  need_debian
  local root=$STORE/machine name
  rm -rf "$root" "$STORE"/ssh-key*
  cp -a "$STORE/debian" "$root"
  install_into "$root" ca-certificates chrony dbus linux-image-cloud-amd64 openssh-server procps systemd-sysv udev
  chroot "$root" systemctl enable systemd-networkd
  for name in "${!HOST_NUMBERS[@]}"; do
    printf '%s\n' '[Match]' "Host=$name" Driver=virtio_net '[Network]' "Address=192.0.2.${HOST_NUMBERS[$name]}/24" \
      "Gateway=$GATEWAY" LinkLocalAddressing=no >"$root/etc/systemd/network/$name.network"
  done
  printf '%s\n' "server $GATEWAY iburst minpoll 1 maxpoll 3" 'makestep 0.1 -1' >"$root/etc/chrony/chrony.conf"
  ssh-keygen -q -t ed25519 -N '' -f "$STORE/ssh-key"
  install -D -m 0600 "$STORE/ssh-key.pub" "$root/root/.ssh/authorized_keys"
  make_disk "$root"
}

# Makes the disk $STORE/$1.img, whose further files the function install_$1 adds.
need_extended_image() {
  need_machine_image
  if [ -e "$STORE/$1.img" ]; then return; fi
  rm -rf "${STORE:?}/$1"
  cp -a "$STORE/machine" "$STORE/$1"
  "install_$1" "$STORE/$1"
  make_disk "$STORE/$1"
}

need_package() {
  need_binary
  [ -n "${PACKAGE:-}" ] || PACKAGE=$(scripts/packaging/deb --binary "$BINARY" --output "$STORE")
  export PACKAGE
}

# Creates a time server, and the disks and network ports of machines. $1: the disk to copy. Then: their names.
create_machines() {
  local name
  replace_file /etc/hosts "$(list_hosts)"
  mount -t tmpfs tmpfs "$STORE/machine/run"
  # With -x, chronyd never sets the clock.
  chroot "$STORE/machine" chronyd -x -d -u root local allow 'cmdport 0' 'bindcmdaddress /' 'pidfile /run/pid' \
    >chrony.log 2>&1 &
  for name in "${@:2}"; do
    qemu-img create -q -f qcow2 -F raw -b "$STORE/$1.img" "$name.qcow2"
    ip tuntap add dev "$name" mode tap
    ip link set dev "$name" up master br0
  done
}

# The oldest CPU that the packaging guide allows.
CPU=Westmere

# Inside another virtual machine, KVM can lack that CPU's features, and a guest then never boots.
accelerator() {
  if qemu-system-x86_64 -accel kvm -cpu "$CPU,enforce" -nodefaults -display none -S -monitor stdio <<<quit &>/dev/null; then
    echo kvm
  else
    echo tcg
  fi
}

# $1: machine. Then: options for qemu.
power_on() {
  qemu-system-x86_64 -accel "$(accelerator)" -cpu "$CPU" -m 4G -nodefaults -display none -serial stdio \
    -kernel "$STORE/machine/vmlinuz" -initrd "$STORE/machine/initrd.img" \
    -append "root=/dev/vda rw console=ttyS0 systemd.hostname=$1 systemd.journald.forward_to_console ${QUICK_BOOT[*]}" \
    -drive "file=$1.qcow2,if=virtio,cache=unsafe" -device virtio-rng \
    -nic "tap,model=virtio,ifname=$1,script=no,downscript=no,mac=02:00:00:00:00:${HOST_NUMBERS[$1]}" \
    "${@:2}" >>"$1.log" 2>&1 &
  QEMU_PIDS[$1]=$!
}

# Gives a machine its own copy of the test's disk of container images. An emulated machine would take minutes to unpack them.
IMAGE_DRIVE=(-drive 'file=images.img,format=raw,if=virtio,snapshot=on')

wait_for_clock() { wait_until ssh "$1" chronyc waitsync 10 0.05 0 1; }

# Kills machine $1, and any further processes in the same moment.
power_off() {
  { kill -KILL "${QEMU_PIDS[$1]}" "${@:2}" && wait "${QEMU_PIDS[$1]}" "${@:2}"; } 2>/dev/null || [ $? -eq 137 ]
  rm -f "/run/ssh-$1"
}

ssh() {
  command ssh -F none -i "$STORE/ssh-key" -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=error \
    -o ConnectTimeout=20 -o KexAlgorithms=curve25519-sha256 -o ControlMaster=auto -o ControlPath=/run/ssh-%h \
    -o ControlPersist=yes -o ServerAliveInterval=5 -o ServerAliveCountMax=30 "$@"
}

# Runs the commands on standard input on machine $1, and stops at the first that fails.
# shellcheck disable=SC2029
run_on() { ssh "$1" "set -e; $(cat)" </dev/null; }

# $1: machine. $2: package file.
install_package() {
  wait_until ssh "$1" true
  ssh "$1" 'cat >/tmp/quorate.deb && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq /tmp/quorate.deb' <"$2" \
    >>apt.log
}

# The operator's command, outside the machines.
quorate() { "$BINARY" "$@"; }

# Succeeds if the node with the admin URL $1 is ready, and lists no reason against stopping another.
is_safe() { diff <(echo ok) <(request "$1/readyz"); }
