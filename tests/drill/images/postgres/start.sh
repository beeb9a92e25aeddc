set -e
export PGDATA=/var/lib/postgresql/data
if [ ! -d $PGDATA ]; then
    rm -rf $PGDATA.new
    echo "${POSTGRES_PASSWORD:?}" | initdb --auth=scram-sha-256 --pwfile=/dev/stdin $PGDATA.new
    echo 'host all all all scram-sha-256' >>$PGDATA.new/pg_hba.conf
    sync -f $PGDATA.new
    mv $PGDATA.new $PGDATA
fi
exec postgres -c 'listen_addresses=*' -c unix_socket_directories=/tmp -c jit=off
