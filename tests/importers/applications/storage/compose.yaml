# A volume starts with the image's files, and a migration runs once before its readers start.
volumes: {settings: }
services:
  migrate:
    image: busybox:local
    volumes: ["settings:/etc"]
    command: sh -c "sleep 2; echo migrated >> /etc/history"
  probe:
    image: busybox:local
    ports: ["18003:8080"]
    stop_grace_period: 1s
    command: httpd -f -p 8080 -h /www
    depends_on: {migrate: {condition: service_completed_successfully}}
    volumes: ["./probe.sh:/www/cgi-bin/probe:ro", "settings:/settings:ro", "./conf:/conf:ro", "./cache:/cache"]
