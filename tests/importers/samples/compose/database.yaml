name: ledger
x-small: &small
  image: nomadpy/busybox:local
  init: true
  mem_limit: 32m
services:
  migrate:
    <<: *small
    command: sh -c 'echo schema 7 > /data/version'
    volumes:
      - data:/data
  db:
    <<: *small
    command: sh -c 'cat /data/version; exec httpd -f -p 5432 -h /data'
    restart: unless-stopped
    expose: [5432]
    depends_on:
      migrate:
        condition: service_completed_successfully
    volumes:
      - {type: volume, source: data, target: /data, read_only: true}
      - backups:/backups
volumes:
  data:
  backups:
