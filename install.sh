#!/bin/sh
# Downloads a release of Icefield, checks it against the release's checksums, and installs it. It starts nothing.
# On macOS, it installs the client.
#
#   sh install.sh [ADDON...]     ADDON is kubernetes, nomad or quantum
#
# ICEFIELD_INSTALL_DIR is the destination: by default /usr/local/bin for root, and ~/.local/bin for other users.
# ICEFIELD_RELEASE_URL is the directory with the release's files, for a mirror.
set -eu

# ./dist writes the version into the copy that is published.
version=unreleased

fail() {
  echo "error: $*" >&2
  exit 1
}

download() {
  curl --fail --silent --show-error --location --output "$work/$1" "$url/$1" || fail "cannot download $url/$1"
}

checksum() {
  if command -v sha256sum >/dev/null; then sha256sum "$1"; else shasum -a 256 "$1"; fi
}

# Everything is in functions, so that a truncated download of this script does nothing.
main() {
  [ "$version" != unreleased ] || fail "this is the source of the script; use the install.sh of a release"
  command -v curl >/dev/null || fail "curl not found; install it"
  case $(uname -s)/$(uname -m) in
    Linux/x86_64 | Linux/aarch64) system=$(uname -m)-linux ;;
    Darwin/arm64)
      system=aarch64-darwin
      [ $# = 0 ] || fail "the add-ons are built only for Linux"
      ;;
    *) fail "there is no build for $(uname -s) on $(uname -m)" ;;
  esac
  programs=icefield
  for addon in "$@"; do
    case "$programs " in *" icefield-$addon "*) continue ;; esac
    case $addon in
      kubernetes | nomad | quantum) programs="$programs icefield-$addon" ;;
      *) fail "unknown add-on $addon: must be kubernetes, nomad or quantum" ;;
    esac
  done
  url=${ICEFIELD_RELEASE_URL:-https://github.com/icefield/icefield/releases/download/v$version}
  if [ "$(id -u)" = 0 ]; then default=/usr/local/bin; else default=$HOME/.local/bin; fi
  directory=${ICEFIELD_INSTALL_DIR:-$default}

  # On the same file system, a rename replaces a program atomically, even while it runs.
  mkdir -p "$directory"
  work=$(mktemp -d "$directory/.icefield.XXXXXX") || fail "cannot write to $directory; set ICEFIELD_INSTALL_DIR"
  trap 'rm -rf "$work"' EXIT
  trap 'exit 1' HUP INT TERM
  download SHA256SUMS
  for program in $programs; do
    [ ! -d "$directory/$program" ] || fail "$directory/$program is a directory; nothing was installed"
    file=$program-$version-$system
    download "$file"
    grep -qxF "$(cd "$work" && checksum "$file")" "$work/SHA256SUMS" || fail "$file does not match SHA256SUMS; nothing was installed"
    chmod 755 "$work/$file"
  done
  for program in $programs; do
    mv -f "$work/$program-$version-$system" "$directory/$program"
    echo "installed $directory/$program $version"
  done
  case :$PATH: in
    *:"$directory":*) ;;
    *) echo "add $directory to your PATH" ;;
  esac
}

{ main "$@"; }
