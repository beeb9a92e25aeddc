# An unhealthy service keeps running and stays reachable. Others run once, and one of them needs 400 MiB.
volumes: {log: }
services:
  sick:
    image: busybox:local
    restart: always
    stop_grace_period: 1s
    volumes: ["log:/log"]
    healthcheck: {test: echo >> /log/checks; test ! -e /log/fail, interval: 1s, retries: 1}
    command: sh -c "echo started >> /log/sick; exec httpd -f -p 80 -h /log"
  hungry:
    image: busybox:local
    volumes: ["log:/log"]
    command: sh -c "dd if=/dev/zero of=/dev/null bs=400M count=1 && echo fed >> /log/hungry"
  probe:
    image: busybox:local
    ports: ["18005:8080"]
    stop_grace_period: 1s
    command: httpd -f -p 8080 -h /www
    volumes: ["./probe.sh:/www/cgi-bin/probe:ro", "log:/log"]
