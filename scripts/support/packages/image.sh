# shellcheck shell=bash
# Builds images, and saves them as tar files in $STORE.

# Uses private storage, and needs neither a daemon nor overlayfs. buildah keeps cache mounts under TMPDIR.
buildah() {
  TMPDIR=$STORE/cache BUILDAH_ISOLATION=chroot BUILDAH_FORMAT=docker \
    command buildah --storage-driver vfs --root "$STORE/images" --runroot "$STORE/locks" "$@"
}

# Makes stand-ins for the official Debian and Rust images. The build mounts the toolchain and crates into the second.
need_base_images() {
  need_packages buildah
  if buildah inspect --type image localhost/rust >/dev/null 2>&1; then return; fi
  need_debian
  local container files
  container=$(buildah from scratch)
  files=$(buildah mount "$container")
  cp -a "$STORE/debian/." "$files"
  buildah config --env PATH=/usr/local/bin:/usr/sbin:/usr/bin "$container"
  buildah commit --quiet "$container" localhost/debian >&2
  install -D -m 0644 /dev/stdin "$files/usr/local/cargo/config.toml" <<'END'
source.crates-io.replace-with = "vendored"
source.vendored.directory = "/vendor"
END
  buildah config --env CARGO_HOME=/usr/local/cargo --env PATH=/toolchain/bin:/usr/sbin:/usr/bin "$container"
  buildah commit --quiet --rm "$container" localhost/rust >&2
}

# Builds $STORE/$1.tar, an image with the name $2. Then: arguments for buildah.
build_image() {
  rm -f "$STORE/$1.tar"
  buildah build --tag "docker-archive:$STORE/$1.tar:$2" "${@:3}" >&2
}

need_image() { [ -e "$STORE/quorate.tar" ] || die "there is no image; run the image section first"; }

# Prints the name of the image in the Kubernetes manifests.
image_name() { echo "docker.io/library/quorate:$(sed -n 's/^ARG VERSION=//p' "$ROOT/Dockerfile")"; }

section_image() {
  local options=()
  need_packages buildah
  if [ -n "$LOCAL_BASES" ]; then
    need_base_images
    options=(--pull-never --build-arg BUILD_IMAGE=localhost/rust --build-arg RUNTIME_IMAGE=localhost/debian)
  fi
  if [ -n "$GIVEN_BINARY" ]; then
    install -D "$GIVEN_BINARY" "$STORE/build-stage/quorate"
    options+=(--build-context "build=$STORE/build-stage")
  elif [ -n "$LOCAL_BASES" ]; then
    need_rust
    # Cargo leaves existing versioned directories untouched. New modification times would recompile RocksDB.
    cargo vendor --quiet --locked --versioned-dirs --respect-source-config "$STORE/vendor" >/dev/null
    options+=(--volume "$(rustc --print sysroot):/toolchain:ro" --volume "$STORE/vendor:/vendor:ro")
  fi
  build_image quorate "$(image_name)" "${options[@]}" .
}
