# Every service answers /cgi-bin/check with the result of its CHECK. None has a health check.
name: site

x-service: &service
  image: checks:local
  pull_policy: never
  init: true
  restart: always
  expose: [8080]

services:
  web:
    <<: *service
    command: httpd -f -p 8080 -h /www -r web
    environment:
      CHECK: timeout 3 wget -qO- http://peer:8080/cgi-bin/check && timeout 3 nslookup -type=a outside.example.
    labels:
      - traefik.enable=true
      - traefik.http.routers.web.rule=Host(`site-web.example`)
      - traefik.http.services.web.loadbalancer.server.port=8080

  store:
    <<: *service
    command: httpd -f -p 8080 -h /www -r store
    environment:
      CHECK: date >>/data/log && sync /data/log
    volumes: ["data:/data"]
    deploy:
      placement: {constraints: ["node.hostname == ${VICTIM}"]}
    labels:
      - traefik.enable=true
      - traefik.http.routers.store.rule=Host(`site-store.example`)
      - traefik.http.services.store.loadbalancer.server.port=8080

  peer:
    <<: *service
    command: httpd -f -p 8080 -h /www -r peer
    environment:
      CHECK: "true"
    deploy:
      placement: {constraints: ["node.hostname == ${STEADY}"]}

volumes:
  data:
