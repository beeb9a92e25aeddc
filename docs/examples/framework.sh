#!/bin/sh
# A framework that runs a command COUNT times, and again where it fails: sh framework.sh NAME COUNT 'COMMAND'
# The command finds its number in $NUMBER. Needs curl and jq.
#
# It does not acknowledge a task that has finished. The cluster keeps such tasks, so after a restart the framework
# knows what is done without storing anything.
set -u
name=$1 count=$2 command=$3

api() {
    path=$1
    shift
    curl -sS --fail-with-body -H "X-Nomad-Token: ${NOMAD_TOKEN:-}" "${NOMAD_ADDR:-http://127.0.0.1:4646}/v1/$path" "$@"
}
call() { api "framework/$name/$1" -d "$2"; }
quietly() { reply=$("$@") || { printf '%s\n' "$reply" >&2; return 1; }; }
field() { printf '%s' "$event" | jq -cr "$1"; }

on_offer() {
    accept=$(call reconcile '{}' | jq -c --argjson offer "$(field .Offer)" --argjson count "$count" --arg command "$command" '
        ([range($count) | tostring] - map(.TaskID))[:$offer.Slots][:100] | select(length > 0)
        | {OfferIDs: [$offer.ID], Tasks: map({ID: ., Task: {
            Driver: "raw_exec", Env: {NUMBER: .}, Config: {command: "/bin/sh", args: ["-c", $command]}}})}') || return
    if [ -n "$accept" ]; then quietly call accept "$accept"; else quietly call suppress '{}'; fi
}

on_update() {
    field '.Status | "task \(.TaskID) \(.State) \(.Message)"'
    case $(field .Status.State) in
        finished)
            if [ "$(call reconcile '{}' | jq 'map(select(.State == "finished")) | length')" = "$count" ]; then
                quietly api "framework/$name" -X DELETE && echo "all $count tasks have finished" && exit 0
            fi ;;
        failed | killed | lost) quietly call acknowledge "$(field '{Updates: [.Status]}')" && quietly call revive '{}' ;;
        *) quietly call acknowledge "$(field '{Updates: [.Status]}')" ;;
    esac
}

# Ends with 0 when all is done, 1 when the framework must stop, and 2 when it should subscribe again.
follow() {
    while read -r key event; do
        [ "$key" = event: ] && type=$event
        [ "$key" = data: ] || continue
        case $type in
            OFFER) on_offer ;;
            UPDATE) on_update ;;
            ERROR) field .Message >&2; exit 1 ;;
        esac
    done
    exit 2
}

quietly api frameworks -d "$(jq -n --arg id "$name" '{ID: $id, TaskSize: {CPU: 100, MemoryMB: 32}}')" || exit 1
while :; do
    api "framework/$name/stream" --no-buffer --no-show-error --speed-limit 1 --speed-time 20 | follow
    result=$?
    [ "$result" = 2 ] || exit "$result"
    echo "subscribing again" >&2
    sleep 1
done
