version: "3.8"

services:
  pypi:
    image: pypiserver:2.4.1
    container_name: pypi
    restart: always
    command: run -P /data/auth/.htpasswd -a update,download,list --disable-fallback /data/packages
    volumes:
      - ./auth:/data/auth:ro
      - packages:/data/packages
    labels:
      - traefik.enable=true
      - traefik.http.routers.pypi.rule=Host(`pypiserver.example`)
      - traefik.http.routers.pypi.entrypoints=websecure
      - traefik.http.routers.pypi.tls.certresolver=letsencrypt
      - traefik.http.services.pypi.loadbalancer.server.port=8080

volumes:
  packages:
