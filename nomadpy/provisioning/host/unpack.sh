# unpack DIRECTORY [CHANNEL PACKAGES]: replace a directory, in one step, with the packages of a conda channel, or else
# with the gzipped tar archive on standard input. It needs no Python, so it can give a host its first one.
# shellcheck shell=sh

download() {
    if command -v curl >/dev/null; then
        # Other users can see arguments, and a mirror's URL can have a password.
        printf 'url = "%s"\n' "$1" |
            curl --config - --fail --silent --show-error --location --retry 2 --connect-timeout 20 --speed-time 60 --output "$2"
    else
        /usr/lib/apt/apt-helper -qq -o APT::Sandbox::User=root download-file "$1" "$2"
    fi
}

decompress() {
    if command -v zstd >/dev/null; then zstd -dcq "$1"; else /usr/lib/apt/apt-helper cat-file "$1"; fi
}

unpack() (
    set -eu
    umask 022
    mkdir -p "${1%/*}"
    cd "${1%/*}"
    name=${1##*/}
    # Another connection may be doing the same.
    exec 9<.
    flock 9
    rm -rf .unpacking
    trap 'rm -rf .unpacking' EXIT
    mkdir -p .unpacking/new
    if [ $# = 1 ]; then
        tar -xzf - --no-same-owner -C .unpacking/new
    else
        # A package is a ZIP file, which stores the archive of its files at this offset.
        printf %s "$3" | while read -r path sha256 offset size; do
            download "$2$path" .unpacking/package </dev/null
            echo "$sha256  .unpacking/package" | sha256sum --check --status ||
                { echo "$path does not have the locked SHA-256 hash." >&2; exit 1; }
            tail -c "+$((offset + 1))" .unpacking/package | head -c "$size" >.unpacking/files.zst
            decompress .unpacking/files.zst | tar -xf - --no-same-owner -C .unpacking/new
            rm .unpacking/package
        done
    fi
    sync -f .
    [ ! -e "$name" ] || mv "$name" .unpacking/old
    mv .unpacking/new "$name"
    sync .
)
