export PGPASSWORD="$(cat /run/secrets/db_password)" PGCONNECT_TIMEOUT=8
exec psql -h db -c 'CREATE TABLE IF NOT EXISTS entries (number bigint NOT NULL)'
