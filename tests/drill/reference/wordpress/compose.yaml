# WordPress with PHP-FPM, nginx and MariaDB. Never add a setting to make a step pass.
x-wordpress: &wordpress
  build: ./plugin
  environment:
    WORDPRESS_DB_HOST: db
    WORDPRESS_DB_NAME: wordpress
    WORDPRESS_DB_USER: wordpress
    WORDPRESS_DB_PASSWORD: ${PASSWORD}
  volumes:
    - html:/var/www/html
  depends_on:
    db: {condition: service_healthy}

services:
  nginx:
    image: nginx:local
    restart: unless-stopped
    x-nomadpy-expose: wordpress.example:80
    volumes:
      - ./nginx.conf:/etc/nginx/conf.d/default.conf:ro
      - html:/var/www/html
    depends_on: [wordpress]

  wordpress:
    <<: *wordpress
    restart: unless-stopped

  # The loop ignores the stop signal, so it is busy for its whole grace period.
  cron:
    <<: *wordpress
    restart: unless-stopped
    user: www-data
    command: sh -c 'while sleep 15; do php wp-cron.php; done'

  install:
    <<: *wordpress
    profiles: [tools]
    user: www-data
    command: php /opt/site/install.php

  db:
    image: mariadb:local
    restart: unless-stopped
    environment:
      MARIADB_DATABASE: wordpress
      MARIADB_USER: wordpress
      MARIADB_PASSWORD: ${PASSWORD}
    volumes:
      - db:/var/lib/mysql
    healthcheck:
      test: mariadb-admin ping
      interval: 5s
      retries: 30

volumes:
  db:
  html:
