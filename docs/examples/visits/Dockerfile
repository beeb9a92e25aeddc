FROM debian:trixie-slim
RUN dpkg -s python3-psycopg2 >/dev/null 2>&1 || (apt-get update && apt-get install -y python3-psycopg2)
COPY app.py /
USER nobody
CMD ["python3", "/app.py"]
