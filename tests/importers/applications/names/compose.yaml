# Every name of a service leads to all of its ports, although the file lists none.
services:
  key_store:
    image: busybox:local
    container_name: Main_Store
    restart: always
    stop_grace_period: 1s
    networks: {default: {aliases: [store.internal.example]}}
    command: sh -c "echo stored > /tmp/index.html; exec httpd -f -p 7000 -h /tmp"
  probe:
    image: busybox:local
    ports: ["18002:8080"]
    stop_grace_period: 1s
    command: httpd -f -p 8080 -h /www
    volumes: ["./probe.sh:/www/cgi-bin/probe:ro"]
