#!/bin/sh
# Add and remove the nodes of a pool; see docs/how-to/scaling.md.
#
#   scale-nodes.sh FOLDER SERVER add|remove
#
# In this example a machine is an agent on the same host, with its files in FOLDER. SERVER is an rpc address.
# For real machines, replace exists, create and destroy with calls to your provider.
set -eu
folder=$1 server=$2 action=$3

exists() {
    [ -f "$folder/$1/pid" ] && grep -qsF "$folder/$1/agent.hcl" "/proc/$(cat "$folder/$1/pid")/cmdline"
}

create() {
    port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
    mkdir -p "$folder/$1"
    cat > "$folder/$1/agent.hcl" <<END
name      = "$1"
region    = "$NOMADPY_REGION"
data_dir  = "$folder/$1/data"
bind_addr = "127.0.0.1"
ports { http = $port }
client {
  enabled   = true
  node_pool = "$NOMADPY_POOL"
  servers   = ["$server"]
}
plugin "raw_exec" {
  config { enabled = true }
}
END
    setsid nomadpy agent -config "$folder/$1/agent.hcl" > "$folder/$1/log" 2>&1 &
    echo $! > "$folder/$1/pid"
}

destroy() {
    kill "$(cat "$folder/$1/pid")"
    while exists "$1"; do sleep 0.2; done
    # An agent that runs as root mounts the secrets of its tasks.
    findmnt -ln -o TARGET | sort -r | while read -r mounted; do
        case $mounted in "$folder/$1"/*) umount "$mounted" ;; esac
    done
    rm -rf --one-file-system "${folder:?}/$1"
}

case $action in
add)
    # Names are derived from the request ID, so a repeated call creates only the machines that are missing.
    for number in $(seq "$NOMADPY_COUNT"); do
        name=$NOMADPY_POOL-${NOMADPY_REQUEST_ID%%-*}-$number
        exists "$name" || create "$name"
    done
    ;;
remove)
    # A node chooses its own name, so check it before it becomes part of a path or a command.
    case $NOMADPY_NODE_NAME in
    "" | *[!A-Za-z0-9_-]*) echo "this script did not create node $NOMADPY_NODE_ID" >&2; exit 1 ;;
    esac
    if exists "$NOMADPY_NODE_NAME"; then destroy "$NOMADPY_NODE_NAME"; fi
    ;;
*)
    echo "unknown action: $action" >&2
    exit 2
    ;;
esac
