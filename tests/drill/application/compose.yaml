# The production drill's application: a web service that records numbers in PostgreSQL.
name: ledger

services:
  db:
    build: db
    restart: always
    stop_signal: SIGINT
    expose: [5432]
    secrets: [db_password]
    volumes: ["data:/var/lib/postgresql"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 5s, timeout: 10s, start_period: 2m}
    deploy:
      placement: {constraints: [node.hostname == storage]}

  migrate:
    build: db
    command: sh /migrate.sh
    restart: on-failure
    secrets: [db_password]
    depends_on: {db: {condition: service_healthy}}

  web:
    build: web
    restart: always
    secrets: [{source: web_password, target: db_password}]
    volumes: ["./web.conf:/etc/web.conf:ro"]
    depends_on: {migrate: {condition: service_completed_successfully}}
    healthcheck:
      test: wget -qO- http://127.0.0.1:8080/cgi-bin/ledger || exit 1
      interval: 5s
      timeout: 10s
      retries: 3
      start_period: 10s
    deploy:
      replicas: 3
      placement: {preferences: [spread: node.hostname]}
    labels:
      - traefik.enable=true
      - traefik.http.routers.web.rule=Host(`ledger.example`)
      - traefik.http.routers.web.tls=true
      - traefik.http.services.web.loadbalancer.server.port=8080

volumes:
  data:

secrets:
  db_password: {file: db_password.txt}
  web_password: {file: web_password.txt}
