# Announce each queued job. Like Celery, this reconnects to its broker, and exits with 0 when it is stopped.
trap 'exit 0' TERM
while :; do
    job=$(broker=$(resolve cache) && redis-cli -h "$broker" BLPOP jobs 3 | tail -n 1)
    if [ -n "$job" ]; then redis-cli -h cache PUBLISH events "$job" >/dev/null; else sleep 1; fi
done
