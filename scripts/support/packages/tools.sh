# shellcheck shell=bash
# Fetches and builds what several sections need.

need_packages() {
  dpkg --status "$@" >/dev/null 2>&1 || apt_get install "to test the packages" "$@"
}

# Installs a minimal Debian in $STORE/debian.
need_debian() {
  if [ -d "$STORE/debian" ]; then return; fi
  need_packages debootstrap
  rm -rf "$STORE/debian.new"
  unshare --mount debootstrap --variant=minbase bookworm "$STORE/debian.new" >&2
  rm -f "$STORE"/debian.new/var/cache/apt/archives/*.deb
  mv "$STORE/debian.new" "$STORE/debian"
}

need_binary() { [ -n "$BINARY" ] || BINARY=${GIVEN_BINARY:-$(scripts/packaging/dist)}; }

# Prints a tar file of the libraries that the program $1 loads from the target directory, such as a prebuilt RocksDB.
archive_libraries() {
  ldd "$1" | awk -v tools="$TOOLS" 'index($3, tools) == 1 { print substr($3, 2) }' |
    tar --create --dereference --directory / --files-from -
}
