FROM python:local
ENV DJANGO_SETTINGS_MODULE=shop.settings
WORKDIR /app
RUN install -d -o www-data staticfiles media
COPY . .
USER www-data
