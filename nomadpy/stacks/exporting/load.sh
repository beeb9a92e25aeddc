#!/bin/sh
# Load this export into Docker, and point the Compose project in the current directory at it.
# This creates new volumes, and changes none that exist. Docker unpacks the archives, so root is not needed.
# The braces make a truncated copy of this script fail before it does anything.
{
set -eu
unset CDPATH
from=$(cd "$(dirname "$0")" && pwd)
volumes="@VOLUMES@"
files="@FILES@"
suffix=@SUFFIX@
directory=@DIRECTORY@

fail() {
    echo "Nothing was loaded: $1" >&2
    exit 1
}

has_any() {
    for name; do
        [ ! -e "$name" ] || return 0
    done
    return 1
}

[ "$(pwd -P)" != "$(cd "$from" && pwd -P)" ] || fail "run this in the project's directory."
override=compose.override.yaml
if has_any compose.override.y*ml docker-compose.override.y*ml; then
    override=compose.$suffix.yaml
fi
if command -v sha256sum >/dev/null; then checksum=sha256sum; else checksum="shasum -a 256"; fi
if ! results=$(cd "$from" && $checksum -c SHA256SUMS); then
    echo "$results" | grep ': FAILED' >&2 || true
    fail "a file is missing or damaged, or was edited. Copy the export again, and edit the override file after loading it."
fi
docker version >/dev/null
for name in $volumes; do
    if docker volume inspect "$name-$suffix" >/dev/null 2>&1; then
        fail "the Docker volume $name-$suffix exists. To start over, delete it."
    fi
done
for name in "$override" "$directory"; do
    [ ! -e "$name" ] || fail "$name exists. To start over, delete it."
done

image="" container="" created="" is_complete=""
clean_up() {
    set +e
    [ -z "$container" ] || docker rm --force "$container" >/dev/null
    [ -z "$image" ] || docker image rm "$image" >/dev/null
    if [ -z "$is_complete" ]; then
        for name in $created; do docker volume rm "$name" >/dev/null; done
        rm -rf "$directory" "$override"
        echo "The export was not loaded." >&2
    fi
}
trap clean_up EXIT
trap 'exit 1' HUP INT TERM

# unpack ARCHIVE VOLUME_OR_DIRECTORY. The container has no files, and never starts.
unpack() {
    container=$(docker create --network=none --volume "$2:/data" "$image" /never-started)
    docker cp --archive - "$container:/" <"$from/$1.tar.gz" >/dev/null
    docker rm "$container" >/dev/null
    container=""
    echo "Loaded $1"
}

image=$(head -c 10240 /dev/zero | docker import -)
for name in $volumes; do
    created="$created $name-$suffix"
    docker volume create "$name-$suffix" >/dev/null
    unpack "$name" "$name-$suffix"
done
for name in $files; do
    (umask 077 && mkdir -p "$directory/$name")
    unpack "$name" "$PWD/$directory/$name"
done
cp "$from/compose.override.yaml" "$override"
is_complete=yes

if [ "$override" = compose.override.yaml ]; then
    echo "Created $override. To start the application, run: docker compose up -d"
else
    echo "Created $override, because the project already has an override file."
    echo "Name your Compose files with -f in every docker compose command, followed by: -f $override"
fi
}
