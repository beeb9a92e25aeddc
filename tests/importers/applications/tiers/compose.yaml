# The probe reaches the API, but only the API reaches the database. An exporter shares the API's network.
include: [data/compose.yaml]
networks: {front: }
services:
  api:
    image: busybox:local
    restart: always
    networks: [front, back]
    stop_grace_period: 1s
    command: sh -c "until wget -qO /tmp/index.html http://db:5000/; do sleep 1; done; exec httpd -f -p 80 -h /tmp"
  exporter:
    image: busybox:local
    restart: always
    network_mode: service:api
    stop_grace_period: 1s
    command: sh -c "until wget -qO /tmp/index.html http://127.0.0.1/; do sleep 1; done; exec httpd -f -p 9100 -h /tmp"
  probe:
    image: busybox:local
    ports: ["18004:8080"]
    stop_grace_period: 1s
    command: httpd -f -p 8080 -h /www
    networks: [front]
    volumes: ["./probe.sh:/www/cgi-bin/probe:ro"]
