# Django with gunicorn, Celery and nginx. Never add a setting to make a step pass.
x-app: &app
  build: ./app
  env_file: .env
  volumes:
    - static:/app/staticfiles
    - media:/app/media
  depends_on:
    migrate: {condition: service_completed_successfully}
    redis: {condition: service_started}

services:
  nginx:
    image: nginx:local
    restart: unless-stopped
    x-nomadpy-expose: django.example:80
    volumes:
      - ./nginx.conf:/etc/nginx/conf.d/default.conf:ro
      - static:/srv/static:ro
      - media:/srv/media:ro
    depends_on: [web]

  web:
    <<: *app
    restart: unless-stopped
    command: sh -c './manage.py collectstatic --noinput && exec gunicorn shop.wsgi --bind 0.0.0.0:8000 --workers 2'
    expose: ["8000"]

  worker:
    <<: *app
    restart: unless-stopped
    command: celery --app shop.tasks worker --concurrency 2 --loglevel info
    stop_grace_period: 1m

  migrate:
    <<: *app
    command: ./manage.py migrate --noinput
    depends_on:
      db: {condition: service_healthy}

  nightly:
    <<: *app
    command: ./manage.py clearsessions
    x-nomadpy-schedule: "0 4 * * *"

  psql:
    image: postgres:17
    profiles: [tools]
    entrypoint: [psql, --host=db, --username=postgres]
    environment:
      PGPASSWORD: ${PASSWORD}

  db:
    image: postgres:17
    restart: unless-stopped
    environment:
      POSTGRES_PASSWORD: ${PASSWORD}
    volumes:
      - postgres:/var/lib/postgresql/data
    healthcheck:
      test: pg_isready --host=127.0.0.1
      interval: 5s
      retries: 20

  redis:
    image: redis:local
    restart: unless-stopped

volumes:
  media:
  postgres:
  static:
