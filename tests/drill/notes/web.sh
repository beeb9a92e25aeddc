# Like most web frameworks, this exits if the database is unavailable when it migrates.
psql "$DATABASE_URL" -qc 'CREATE TABLE IF NOT EXISTS entries (number bigint NOT NULL)' || exit
httpd -f -p 8080 -h /app/www &
trap 'kill $!' TERM
wait
# Finish the requests in flight.
while pidof ledger >/dev/null; do sleep 0.1; done
