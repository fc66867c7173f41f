# shellcheck shell=bash
# The Debian package under systemd, as docs/guides/deploy.md and docs/upgrade.md describe it.

MACHINES=(alpha beta gamma)

section_debian() {
  need_machine_image
  need_package
  need_s3
  need_packages redis-tools
  isolate test_debian
}

section_upgrade() {
  need_machine_image
  need_package
  [ -e "$STORE/quorate_${PREVIOUS_RELEASE}_amd64.deb" ] || package_release "$PREVIOUS_RELEASE"
  isolate test_upgrade
}

# Packages a release with its own script and units. Its binary is that of scripts/test upgrade.
package_release() (
  prepare tests
  use_test_build
  need_released_binary "$1"
  sources=$(mktemp -d)
  git archive "$(commit_of "$1")" | tar -x -C "$sources"
  archive_libraries "$QUORATE_RELEASES/quorate-$1" >"$STORE/libraries-$1.tar"
  "$sources/scripts/build" deb --binary "$QUORATE_RELEASES/quorate-$1" --output "$STORE"
  rm -rf "$sources"
)

boot_machines() {
  local name
  step "booting three machines"
  create_machines machine "${MACHINES[@]}"
  for name in "${MACHINES[@]}"; do power_on "$name"; done
  for name in "${MACHINES[@]}"; do wait_for_clock "$name"; done
}

url_of() { echo "https://$1.example.net:$2"; }

wait_until_all_safe() {
  local name
  for name in "${MACHINES[@]}"; do wait_until is_safe "$(url_of "$name" 7401)"; done
}

# Follows the deployment guide with the package $1, and starts a client on each node.
deploy() {
  local guide=docs/guides/deploy.md name
  follow "$guide" 'quorate credentials'
  use_credentials credentials
  for name in "${MACHINES[@]}"; do
    step "installing $name"
    install_package "$name" "$1"
    prints '^inactive' ssh "$name" systemctl show quorate --value -p ActiveState
  done
  follow "$guide" 'tar -c'
  for name in "${MACHINES[@]}"; do
    step "starting $name"
    # The previous release refuses auto_create_buckets, and the current package must set it itself.
    sed -n '/^auto_create_buckets/d; /^\[cluster\]/,/^seeds/p' "$ROOT/$guide" |
      sed -E "/^(name|advertise|tls\.\w+) /s/alpha/$name/; /^zone /s/\"a/\"${name:0:1}/; s/^#redis/redis/" |
      ssh "$name" 'cat >/etc/quorate/quorate.toml'
    documented "$guide" 'config check' | run_on "$name"
  done
  wait_until_all_safe
  wait_until ssh alpha "$(documented "$guide" 'quorate doctor') $SLOW_MACHINE"
  follow "$guide" 'quorate status'
  create_orders "$(url_of alpha 7400)"
  for name in "${MACHINES[@]}"; do start_writer "$name" "$(bucket_url "$(url_of "$name" 7400)")"; done
  wait_for_writes "${MACHINES[@]}"
}

verify_machines() {
  local name
  stop_writers
  for name in "${MACHINES[@]}"; do verify_writes "$name"; done
}

start_backups() {
  start_s3 "$RUN/s3" "$GATEWAY" 9000
  quorate bucket set orders changes=true --timeout 10s
  { documented docs/guides/backup.md BACKUP_KEEP && backup_settings; } |
    ssh alpha install -m 0600 /dev/stdin /etc/quorate/backup.env
  # This stamp makes the timer catch up on last night's backup.
  run_on alpha <<'END'
mkdir -p /var/lib/systemd/timers /etc/systemd/system/quorate-backup.timer.d
touch -d '2 days ago' /var/lib/systemd/timers/stamp-quorate-backup.timer
printf '[Timer]\nRandomizedDelaySec=0\n' >/etc/systemd/system/quorate-backup.timer.d/override.conf
echo 'FOLLOW_OPTIONS=--keep 30d --metrics-listen 0.0.0.0:7409' >/etc/quorate/follow-orders.env
systemctl enable --now quorate-backup.timer
systemctl enable --now quorate-follow@orders
END
  wait_until prints 'Finished' ssh alpha journalctl -u quorate-backup
  wait_until prints quorate_archive_point_age_seconds request http://alpha:7409/metrics
}

# Uses what the sandbox of the unit could prevent.
use_sandboxed_features() {
  prints '^42$' env REDISCLI_AUTH="$(cat credentials/app.token)" redis-cli -h gamma --tls --cacert credentials/ca.crt EVAL 'return 6 * 7' 0
  run_on gamma <<'END'
head -c 32 /dev/urandom | base64 >>/etc/quorate/secret
systemctl reload quorate
END
  wait_until prints 'secrets have changed' ssh gamma journalctl -u quorate
  run_on gamma <<'END'
mkdir -p /backup /etc/systemd/system/quorate.service.d
mount -t tmpfs -o size=4G tmpfs /backup
install -d -o quorate -g quorate -m 0750 /backup/quorate
printf '[Service]\nReadWritePaths=/backup/quorate\n' >/etc/systemd/system/quorate.service.d/override.conf
printf '[node.snapshots]\ndir = "/backup/quorate"\n' >>/etc/quorate/quorate.toml
systemctl daemon-reload
END
  follow docs/guides/deploy.md 'systemctl restart'
  quorate snapshot create --name monday
  ssh gamma test -s /backup/quorate/monday/snapshot.json
}

reboot_machine() {
  local boot
  boot=$(ssh "$1" cat /proc/sys/kernel/random/boot_id)
  ssh "$1" systemd-run --quiet --on-active=1 systemctl reboot
  wait_until ssh "$1" grep -v "$boot" /proc/sys/kernel/random/boot_id
  wait_until_all_safe
}

# The first seed starts empty while it reaches no member. Its membership file must keep it from creating a cluster.
lose_first_disk() {
  # The last line may be incomplete.
  head -n -1 beta.writes >rebuilt.writes
  run_on alpha <<END
systemctl stop quorate
find /var/lib/quorate -mindepth 1 -delete
ip route add unreachable 192.0.2.${HOST_NUMBERS[beta]}
ip route add unreachable 192.0.2.${HOST_NUMBERS[gamma]}
systemctl start --no-block quorate
END
  wait_until prints /var/lib/quorate-membership/membership request "$(url_of alpha 7401)/readyz"
  ssh alpha ip route flush type unreachable
  wait_until_all_safe
  # A quorum read would succeed even if the new replica were empty.
  sed -i 's|//beta|//alpha|; s|$|\&r=1|' rebuilt.writes
  verify_writes rebuilt
}

remove_package() {
  # The removal must also stop a backup that is still running.
  run_on alpha <<'END'
mkdir /etc/systemd/system/quorate-backup.service.d
printf '[Service]\nExecStartPre=sleep 1h\n' >/etc/systemd/system/quorate-backup.service.d/override.conf
systemctl daemon-reload
systemctl start --no-block quorate-backup
timeout 60 sh -c 'until pgrep -u quorate -x sleep; do sleep 1; done'
apt-get remove -y -qq quorate
if pgrep -a -u quorate || find /etc/systemd/system -type l -name 'quorate*' | grep .; then exit 1; fi
test -s /etc/quorate/quorate.toml
apt-get purge -y -qq quorate
test ! -e /etc/quorate/quorate.toml
test ! -e /var/lib/quorate-membership/membership
find /var/lib/quorate -name CURRENT | grep .
END
}

test_debian() {
  boot_machines
  deploy "$PACKAGE"
  assert_strangers_are_refused "$(url_of alpha 7400)"
  assert_misspelt_bucket_is_refused "$(url_of alpha 7400)"
  step "starting the backup timer and a follower"
  start_backups
  step "running a script, a reload, a rolling restart and a snapshot to another disk"
  use_sandboxed_features
  step "rebooting alpha"
  without_failures beta reboot_machine alpha
  ssh alpha 'systemctl is-active quorate-backup.timer && systemctl is-active quorate-follow@orders'
  step "killing the node on beta, which systemd must restart"
  ssh beta systemctl kill --signal KILL quorate
  wait_for_writes beta
  wait_until_all_safe
  step "losing the first seed's disk"
  without_failures beta lose_first_disk
  verify_machines
  step "restoring the follower's archive"
  # shellcheck disable=SC2046
  export $(backup_settings)
  restore_archive quorate
  verify_writes alpha restored
  step "removing and purging the package"
  remove_package
}

upgrade_machine() {
  local before
  before=$(ssh "$1" pgrep -x quorate)
  install_package "$1" "$PACKAGE"
  prints "^$before\$" ssh "$1" pgrep -x quorate
  quorate drain --node "$1"
  ssh "$1" 'systemctl stop quorate && systemctl start quorate'
  wait_until_all_safe
}

runs_version() { prints "^quorate_build_info.*\"$2\"" request "$(url_of "$1" 7401)/metrics"; }

test_upgrade() {
  local name other=gamma
  boot_machines
  for name in "${MACHINES[@]}"; do
    ssh "$name" 'tar -x -C /usr/local/lib --transform "s|.*/||" && ldconfig' <"$STORE/libraries-$PREVIOUS_RELEASE.tar"
  done
  deploy "$STORE/quorate_${PREVIOUS_RELEASE}_amd64.deb"
  quorate snapshot create --name before-upgrade
  for name in "${MACHINES[@]}"; do
    step "upgrading $name"
    runs_version "$name" "$PREVIOUS_RELEASE"
    without_failures "$other" upgrade_machine "$name"
    runs_version "$name" "$(dpkg-deb --field "$PACKAGE" Version)"
    other=$name
  done
  verify_machines
}
