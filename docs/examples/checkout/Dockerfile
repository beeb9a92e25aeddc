FROM python:3.15-slim
COPY app.py /
USER nobody
