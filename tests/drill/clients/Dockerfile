FROM debian:trixie-slim
COPY clients.py /
USER nobody
CMD ["python3", "-u", "/clients.py"]
