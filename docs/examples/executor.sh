#!/bin/sh
# An executor that squares the numbers that it is given, and echoes messages. framework.mjs launches it. Needs curl and jq.
# The whole path of the socket may be longer than an address can be.
cd "$NOMAD_SECRETS_DIR" || exit 1

api() {
    path=$1
    shift
    curl -sS --unix-socket api.sock -H "X-Nomad-Token: $NOMAD_TOKEN" "http://localhost/v1/executor/$path" "$@"
}
answer() { api "$1" --retry 5 -d "$(printf '%s' "$event" | jq -c "$2")"; }

while :; do
    api stream --no-buffer | while read -r key event; do
        [ "$key" = data: ] || continue
        case $(printf '%s' "$event" | jq -r .Type) in
            SUBSCRIBED) answer message '{Data: "ready"}' ;;
            LAUNCH) answer update '{TaskID, State: "finished", Message: (.Data | try (tonumber | . * . | tostring) catch "undefined")}' ;;
            KILL) answer update '{TaskID, State: "killed"}' ;;
            MESSAGE) answer message '{Data}' ;;
        esac
    done
    sleep 1
done
