# A non-root server on port 80, built from source, behind a gateway that calls it by name.
services:
  web:
    build: {context: web, args: [GREETING=hello]}
    restart: unless-stopped
    ports: ["18080:80"]
    stop_grace_period: 1s
    healthcheck: {test: wget -qO- http://127.0.0.1/, interval: 1s}
    labels:
      - traefik.enable=true
      - traefik.http.routers.web.rule=Host(`shop.example`)
      - traefik.http.services.web.loadbalancer.server.port=80
  probe:
    image: busybox:local
    depends_on: {web: {condition: service_healthy}}
    ports: ["18001:8080"]
    stop_grace_period: 1s
    volumes: ["./probe.sh:/www/cgi-bin/probe:ro"]
    command: httpd -f -p 8080 -h /www
