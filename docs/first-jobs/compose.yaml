services:
  web:
    image: busybox:1
    command: sh -c 'echo hello > index.html; exec httpd -f'
    init: true
    mem_limit: 32m
    ports: ["8080:80"]
