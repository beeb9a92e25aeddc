name: mail
services:
  base:
    image: nomadpy/busybox:local
    entrypoint: []
    command: sh -c 'echo $$QUEUE $$VERSION $$COUNTRY $$(ulimit -n) $$(cat /etc/motd); exec sleep 600'
    init: true
    read_only: true
    tmpfs: /run
    cap_drop: [ALL]
    mem_limit: 32m
    env_file: workers.env
    environment: {VERSION: 1.10, COUNTRY: NO}
    labels: [org.example.team=mail]
    volumes: ["./motd.txt:/etc/motd:ro"]
    ulimits:
      nofile: {soft: 500, hard: 600}
    logging:
      options: {max-size: 10m}
  urgent:
    extends: base
    environment: [QUEUE=urgent]
  debug:
    image: nomadpy/busybox:local
    profiles: [debug]
