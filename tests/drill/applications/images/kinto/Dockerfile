FROM base:local
COPY app /app
RUN python3 -m compileall -q /app
ENV PYTHONPATH=/app KINTO_INI=/etc/kinto/kinto.ini
EXPOSE 8888
USER 10001
CMD ["kinto", "start", "--port", "8888"]
