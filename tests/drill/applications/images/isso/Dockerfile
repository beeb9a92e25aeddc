FROM base:local
COPY app /app
RUN python3 -m compileall -q /app
ENV PYTHONPATH=/app
VOLUME /db /config
EXPOSE 8080
CMD ["isso", "-c", "/config/isso.cfg", "run"]
