set -a
. /etc/web.conf
PGPASSWORD=$(cat /run/secrets/db_password)
httpd -f -p 8080 -h /app/www &
trap 'kill $!' TERM
wait
# Finish the requests in flight.
while pidof httpd >/dev/null; do sleep 0.1; done
