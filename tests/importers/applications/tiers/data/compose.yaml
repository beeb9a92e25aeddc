networks: {back: {internal: true}}
services:
  db:
    image: busybox:local
    restart: always
    networks: [back]
    stop_grace_period: 1s
    volumes: ["./rows.txt:/www/index.html:ro"]
    command: httpd -f -p 5000 -h /www
